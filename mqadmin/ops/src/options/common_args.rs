//! The command-line options that every `mqadmin` command accepts.

use std::time::Duration;

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};

use super::saved_contexts::{ContextFolder, SavedContext};
use super::values::{WrongValue, in_seconds, within};
use crate::failure::Failure;
use crate::output::report::OutputFormat;

const MAX_TIMEOUT_S: f64 = 3600.0;
const MAX_PARALLEL: usize = 1024;

#[derive(Args, Default)]
#[command(next_help_heading = "Options of every command")]
pub struct CommonArgs {
    /// Name servers, host:port separated by ; [default: NAMESRV_ADDR, else the context in use, else 127.0.0.1:9876]
    #[arg(short, long = "namesrvAddr", value_name = "ADDRS")]
    pub name_servers: Option<String>,
    /// Output format
    #[arg(long, value_name = "FORM", default_value = "text", value_parser = output_format_parser())]
    pub output: OutputFormat,
    /// Skips the confirmation of destructive commands
    #[arg(long)]
    pub yes: bool,
    /// Shows the requests that would change something instead of sending them
    #[arg(long)]
    pub dry_run: bool,
    /// The same as --output json
    #[arg(long, conflicts_with = "output")]
    pub json: bool,
    /// Connects with TLS, and trusts the system's CAs [default: MINIMQ_TLS_ENABLE, else no]
    #[arg(long)]
    pub tls: bool,
    /// Timeout of each request [default: 5s; those that brokers pass on: 15s]
    #[arg(long, value_name = "TIME", value_parser = parse_timeout)]
    pub timeout: Option<Duration>,
    /// Number of servers queried at once [default: 16]
    #[arg(long, value_name = "N", value_parser = within(1..=MAX_PARALLEL))]
    pub parallel: Option<usize>,
    /// Account that signs every request [default: MINIMQ_ACCESS_KEY, else accessKey of conf/tools.yml]
    #[arg(long = "access-key", value_name = "KEY")]
    pub own_access_key: Option<String>,
    /// The account's secret; visible in process lists, so prefer MINIMQ_SECRET_KEY or conf/tools.yml
    #[arg(long = "secret-key", value_name = "SECRET")]
    pub own_secret_key: Option<String>,
    /// File with accessKey, secretKey and securityToken [default: conf/tools.yml below ROCKETMQ_HOME]
    #[arg(long, value_name = "FILE")]
    pub credentials: Option<String>,
    /// Connects with TLS, using the tls.* keys in this file, such as a server's configuration
    #[arg(long, value_name = "FILE")]
    pub tls_config: Option<String>,
    /// Connects with TLS, and trusts only server certificates signed by a CA in this PEM file
    #[arg(long, value_name = "FILE")]
    pub tls_ca: Option<String>,
    /// Uses the name servers, account and TLS settings saved by `mqadmin context add`
    #[arg(long, value_name = "NAME", conflicts_with = "name_servers")]
    pub context: Option<String>,
    #[arg(skip)]
    pub saved: Option<SavedContext>,
}

impl CommonArgs {
    /// Loads the saved context that `--context` names, or else the current one. The current context is ignored if name
    /// servers are given explicitly, so that its credentials never go to another cluster.
    pub fn load_context(&mut self) -> Result<(), Failure> {
        if let Some(name) = &self.context {
            self.saved = Some(ContextFolder::of_user()?.read(name)?);
        } else if self.name_servers.is_none()
            && minimq_common::names::from_environment().is_none()
            && let Ok(folder) = ContextFolder::of_user()
            && let Some(name) = folder.current()?
        {
            self.saved = Some(folder.read(&name)?);
        }
        Ok(())
    }

    pub fn output_format(&self) -> OutputFormat {
        if self.json {
            OutputFormat::Json
        } else {
            self.output
        }
    }
}

fn output_format_parser() -> impl TypedValueParser<Value = OutputFormat> {
    PossibleValuesParser::new(["text", "json"]).map(|word| match &*word {
        "json" => OutputFormat::Json,
        _ => OutputFormat::Text,
    })
}

fn parse_timeout(text: &str) -> Result<Duration, WrongValue> {
    match in_seconds(text) {
        Some(seconds) if seconds > 0.0 && seconds <= MAX_TIMEOUT_S => {
            Ok(Duration::from_secs_f64(seconds))
        }
        _ => Err(WrongValue::new(
            text,
            format!("a time such as 500ms or 30s, above 0 and up to {MAX_TIMEOUT_S} s"),
        )),
    }
}
