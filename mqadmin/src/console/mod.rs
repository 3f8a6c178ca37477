//! `mqadmin console`: a web interface to the cluster. This file starts it, as a command or embedded in another program.
//!
//! `server` handles HTTP, `guard` decides whether to admit a request, `perform` makes changes to the cluster, and most
//! other modules are pages. A page gets the `Fields` of its query or form, and a `Site`, which is the console's state
//! for one account.

mod actions;
mod clients;
mod dead_letters;
mod diagnoses;
mod diagnosis;
mod filters;
mod forms;
mod groups;
mod guard;
mod lag;
mod locate;
mod logins;
mod message;
mod message_list;
mod messages;
mod one_queue;
mod overview;
mod page;
mod perform;
mod plot;
mod prose;
mod quotas;
mod reading;
mod replication;
mod results;
mod retention;
mod roster;
mod samples;
mod search;
mod search_form;
mod server;
mod settings;
mod site;
mod timers;
mod tokens;
mod topics;
mod trace;
mod users;

use std::net::{IpAddr, SocketAddr, TcpListener};
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

use clap::Args;
use minimq_common::http::HttpAcceptor;
use serde_json::json;
use tokio::sync::oneshot;
use tokio::task::LocalSet;

#[cfg(test)]
pub(crate) use self::forms::example_lines;
use self::guard::Guard;
use self::logins::Logins;
use self::server::Accounts;
use self::site::SampledSite;
use crate::connection::context::Context;
use crate::connection::credentials;
use crate::connection::tls::TlsKeys;
use crate::failure::Failure;
use crate::options::common_args::CommonArgs;
use crate::options::values::{WrongValue, integer, within};
use crate::output::report::Report;
use crate::syntax::command::{CommandSpec, Outcome, Run};

const DEFAULT_PORT: u16 = 9877;
const DEFAULT_SAMPLE_INTERVAL_S: u64 = 30;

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

fn base_url(listener: &TcpListener, acceptor: &HttpAcceptor) -> Result<String, Failure> {
    let address = listener.local_addr();
    let address = address.map_err(|error| Failure::io("cannot listen", error))?;
    Ok(format!("{}://{address}/", acceptor.scheme()))
}

/// The console is served with TLS if the settings have `tls.server.mode=enforcing`.
fn build_acceptor(tls: &TlsKeys) -> Result<HttpAcceptor, Failure> {
    HttpAcceptor::of_keys(|key| tls.get(key)).map_err(|error| Failure::Usage(error.to_string()))
}

fn listen(host: IpAddr, port: u16, allow_any_port: bool) -> Result<TcpListener, Failure> {
    let bind = |port| TcpListener::bind(SocketAddr::new(host, port));
    let listener = match bind(port) {
        Err(_) if allow_any_port => bind(0),
        other => other,
    };
    let refused = |error| {
        let what = format!("cannot listen on {host} port {port} (--port 0 takes a free one)");
        Failure::io(what, error)
    };
    listener.map_err(refused)
}

/// Fails if the console would serve other machines without an account.
fn build_guard(cx: &Context, args: &ConsoleArgs) -> Result<Guard, Failure> {
    let guard = Guard {
        is_exposed: !args.host.is_loopback(),
        proxy_name: args.proxy_name.clone(),
        account: credentials::find(&cx.common)?,
    };
    if guard.account.is_none() && (guard.is_exposed || guard.proxy_name.is_some()) {
        return Err(Failure::Usage(
            "the console serves other machines only with an account: set --access-key and MINIMQ_SECRET_KEY. Or leave \
             out --host and --proxyName, and connect through ssh -L 9877:127.0.0.1:9877".to_owned(),
        ));
    }
    Ok(guard)
}

async fn run(cx: &Context, args: &ConsoleArgs) -> Outcome {
    let (guard, interval) = (build_guard(cx, args)?, Duration::from_secs(args.interval));
    let allow_any_port = args.port.is_none();
    let listener = listen(args.host, args.port.unwrap_or(DEFAULT_PORT), allow_any_port)?;
    let acceptor = build_acceptor(&TlsKeys::from_args(&cx.common)?)?;
    let address = base_url(&listener, &acceptor)?;
    let mut line = format!("The console is at {address}");
    if guard.account.is_some() {
        line.push_str(" (sign in with the access key and the secret key of the account)");
    }
    cx.show(&Report::new(json!({ "address": address })).line(line))?;
    let serving = async {
        let accounts = Accounts::Own(SampledSite::start(cx.clone(), interval));
        server::serve(listener, acceptor, guard, accounts).await
    };
    LocalSet::new().run_until(serving).await?;
    Ok(Report::already_printed())
}

/// A console that runs on its own thread, and stops when this handle is dropped.
#[derive(Debug)]
pub struct Console {
    address: String,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Console {
    /// Takes a free port if it cannot listen on `bind`. Returns once the console's thread has created its client. With
    /// `needs_login`, visitors sign in with their own accounts unless the console has one.
    pub fn start(
        name_servers: &str,
        bind: SocketAddr,
        tls: Vec<(String, String)>,
        needs_login: bool,
    ) -> Result<Self, String> {
        let tls = TlsKeys(tls.into_iter().collect());
        let describe = |failure: Failure| failure.describe();
        let allow_any_port = true;
        let listener = listen(bind.ip(), bind.port(), allow_any_port).map_err(describe)?;
        let acceptor = build_acceptor(&tls).map_err(describe)?;
        let address = base_url(&listener, &acceptor).map_err(describe)?;
        let name_servers = name_servers.to_owned();
        let (stop, stopped) = oneshot::channel();
        let (started_tx, started) = mpsc::channel();
        let run = move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build();
            // Returning drops `started_tx`, which the caller reports as a failed runtime.
            let Ok(runtime) = runtime else { return };
            runtime.block_on(LocalSet::new().run_until(async move {
                match set_up_access(&name_servers, bind.ip(), tls, needs_login).await {
                    Err(failure) => {
                        let _ = started_tx.send(Err(failure.describe()));
                    }
                    Ok((guard, accounts)) => {
                        let _ = started_tx.send(Ok(()));
                        tokio::select! {
                            _ = stopped => {}
                            Err(error) = server::serve(listener, acceptor, guard, accounts) => {
                                tracing::error!(error = error.describe(), "the console has stopped");
                            }
                        }
                    }
                }
            }));
        };
        let thread = std::thread::Builder::new()
            .name("console".to_owned())
            .spawn(run)
            .map_err(|error| format!("cannot start a thread: {error}"))?;
        started
            .recv()
            .unwrap_or_else(|_| Err("cannot start its runtime".to_owned()))?;
        Ok(Self {
            address,
            stop: Some(stop),
            thread: Some(thread),
        })
    }

    /// The address for browsers.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }
}

impl Drop for Console {
    fn drop(&mut self) {
        // Dropping the sender stops the server.
        self.stop = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

async fn set_up_access(
    name_servers: &str,
    host: IpAddr,
    tls: TlsKeys,
    needs_login: bool,
) -> Result<(Guard, Accounts), Failure> {
    let common = CommonArgs {
        name_servers: Some(name_servers.to_owned()),
        ..CommonArgs::default()
    };
    let cx = Context::connect(common, &tls).await?;
    let interval = Duration::from_secs(DEFAULT_SAMPLE_INTERVAL_S);
    let guard = Guard {
        is_exposed: !host.is_loopback(),
        proxy_name: None,
        account: credentials::find(&cx.common)?,
    };
    let accounts = if needs_login && guard.account.is_none() {
        Accounts::PerVisitor(Box::new(Logins::new(cx, tls, interval)))
    } else {
        Accounts::Own(SampledSite::start(cx, interval))
    };
    Ok((guard, accounts))
}
