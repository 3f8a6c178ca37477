//! `mqadmin console`.

use std::net::IpAddr;
use std::time::Duration;

use clap::Args;
use minimq_console::{DEFAULT_PORT, DEFAULT_SAMPLE_INTERVAL_S, Exposure, Listening};
use minimq_ops::connection::context::Context;
use minimq_ops::options::values::{WrongValue, integer, within};
use minimq_ops::output::report::Report;
use serde_json::json;

use crate::syntax::command::{CommandSpec, Outcome, Run};

pub(crate) const COMMANDS: &[CommandSpec] = &[CommandSpec {
    name: "console",
    about: "Show the cluster in a browser",
    example: "console --port 9877",
    confirmation: None,
    run: &Run::of(run),
}];

#[derive(Args)]
struct ConsoleArgs {
    /// The port; 0 picks a free one, as does the default if it is in use [default: 9877]
    #[arg(long, value_parser = integer::<u16>)]
    port: Option<u16>,
    /// The address to listen on. A non-loopback address needs an account, which browsers sign in with
    #[arg(long, default_value = "127.0.0.1", value_parser = ip_address)]
    host: IpAddr,
    /// The host name of the console's reverse proxy. Needs an account
    #[arg(long = "proxyName")]
    proxy_name: Option<String>,
    /// Seconds between two points of a plot. A plot has 120 points
    #[arg(long, default_value_t = DEFAULT_SAMPLE_INTERVAL_S, value_parser = within::<u64>(1..=3_600))]
    interval: u64,
}

fn ip_address(text: &str) -> Result<IpAddr, WrongValue> {
    text.trim().parse().map_err(|_| {
        WrongValue(format!(
            "is \"{text}\", but must be an IP address such as 127.0.0.1"
        ))
    })
}

async fn run(cx: &Context, args: &ConsoleArgs) -> Outcome {
    let exposure = Exposure {
        bind: (args.host, args.port.unwrap_or(DEFAULT_PORT)).into(),
        allow_any_port: args.port.is_none(),
        proxy_name: args.proxy_name.clone(),
    };
    let console = Listening::bind(cx, exposure)?;
    let mut line = format!("The console is at {}", console.address);
    if cx.has_account {
        line.push_str(" (sign in with the access key and the secret key of the account)");
    }
    cx.show(&Report::new(json!({ "address": console.address })).line(line))?;
    match console
        .serve(cx, Duration::from_secs(args.interval))
        .await? {}
}
