//! Runs the program, from its arguments to its exit status.

use std::process::ExitCode;
use std::time::Duration;

use clap::ArgMatches;
use minimq_client::Client;

use crate::arguments::{called, normalise};
use crate::command::{CommandSpec, Outcome, similar};
use crate::context::Context;
use crate::failure::Failure;
use crate::report::{Form, Report, print, warn};
use crate::tls::TlsKeys;
use crate::{commands, credentials, effect, plan, question};

/// Exit status if something could not be done.
const PARTLY: u8 = 4;
/// The default name server.
const DEFAULT_NAME_SERVER: &str = "127.0.0.1:9876";
/// Longest time for one request, s.
const MAX_TIMEOUT_S: f64 = 3600.0;

/// Runs `mqadmin` with these arguments. Returns the exit status.
pub fn run(arguments: impl IntoIterator<Item = String>) -> ExitCode {
    let arguments: Vec<String> = arguments.into_iter().skip(1).collect();
    ExitCode::from(main(&arguments))
}

fn main(arguments: &[String]) -> u8 {
    match arguments {
        [] => return list(),
        [first] if ["-h", "--help", "help"].contains(&first.as_str()) => return list(),
        [first] if ["-V", "--version"].contains(&first.as_str()) => {
            let _ = print(concat!("mqadmin ", env!("CARGO_PKG_VERSION"), "\n"));
            return 0;
        }
        [help, words @ ..] if help == "help" => return help_for(words),
        _ => {}
    }
    let (arguments, spec) = normalise(arguments);
    let Some(spec) = spec else {
        let name = arguments.first().map_or("", String::as_str);
        return unknown(name);
    };
    match spec.to_clap().try_get_matches_from(&arguments) {
        Ok(matches) => perform(spec, matches),
        Err(error) => {
            // If the message cannot be printed, nothing else can be done.
            let _ = error.print();
            u8::from(error.use_stderr())
        }
    }
}

fn unknown(name: &str) -> u8 {
    let meant = similar(name).map(|name| format!(" Did you mean {name}?"));
    warn(&format!(
        "The sub command {name} not exist.{}",
        meant.unwrap_or_default()
    ));
    warn("  try: mqadmin help");
    1
}

fn list() -> u8 {
    let mut text = "The most commonly used mqadmin commands are:\n".to_owned();
    for (family, specs) in commands::families() {
        text.push_str(&format!("\n {family}\n"));
        for spec in specs {
            text.push_str(&format!("   {:<24} {}\n", spec.name, spec.about));
        }
    }
    text.push_str("\nSee 'mqadmin help <command>' for more information on a specific command.\n");
    let _ = print(&text);
    0
}

fn help_for(words: &[String]) -> u8 {
    match called(words) {
        Some((spec, _)) => {
            let _ = spec.to_clap().print_help();
            0
        }
        None => unknown(words.first().map_or("", String::as_str)),
    }
}

fn perform(spec: &'static CommandSpec, matches: ArgMatches) -> u8 {
    let form = match matches.get_one::<String>("output").map(String::as_str) {
        Some("json") => Form::Json,
        _ if matches.get_flag("json") => Form::Json,
        _ => Form::Text,
    };
    let outcome = effect::check(spec, &matches)
        .and_then(|()| confirm(spec, &matches))
        .and_then(|()| execute(spec, matches, form))
        .and_then(|report| {
            print(&report.to_string_in(form, false))?;
            Ok(report)
        });
    match outcome {
        Ok(report) => {
            for warning in report.warnings() {
                warn(&format!("mqadmin {}: warning: {warning}", spec.name));
            }
            for missing in report.not_done() {
                warn(&format!("mqadmin {}: {missing}", spec.name));
            }
            if report.not_done().is_empty() {
                0
            } else {
                PARTLY
            }
        }
        Err(failure @ Failure::ReaderGone) => failure.status(),
        Err(failure) => {
            // A failure may list several causes. Their indent keeps a line break in a name from posing as a line of ours.
            let described = failure.describe();
            let mut lines = described.lines();
            warn(&format!(
                "mqadmin {}: {}",
                spec.name,
                lines.next().unwrap_or_default()
            ));
            lines.for_each(|line| warn(&format!("    {line}")));
            if let Some(advice) = failure.advice() {
                warn(&format!("  try: {advice}"));
            }
            if matches!(failure, Failure::Usage(_)) {
                warn(&format!("  see: mqadmin help {}", spec.name));
            }
            failure.status()
        }
    }
}

fn execute(spec: &'static CommandSpec, matches: ArgMatches, form: Form) -> Result<Report, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::io("cannot start", error))?;
    let outcome = runtime.block_on(async {
        let tls = TlsKeys::of(&matches)?;
        let cx = connect(form, matches, &tls).await?;
        let outcome = outcome_of(spec, &cx).await;
        // A command that has failed has no report that could name them.
        let unreached = cx.reach.take_unreached();
        for set in &unreached {
            warn(&format!("mqadmin {}: {set}", spec.name));
        }
        for master in cx.admin.masters_without_slave() {
            warn(&format!("mqadmin {}: warning: {master} has no slave in sync, so the change is on that broker only", spec.name));
        }
        outcome.map_err(|failure| if unreached.is_empty() { failure } else { failure.at_reached_sets() })
    });
    // Do not wait for threads that read standard input.
    runtime.shutdown_background();
    outcome
}

/// Connects to the cluster with the account, both selected by options.
pub(crate) async fn connect(
    form: Form,
    matches: ArgMatches,
    tls: &TlsKeys,
) -> Result<Context, Failure> {
    let text = |long: &str| matches.get_one::<String>(long).cloned();
    let servers = text("namesrvAddr")
        .or_else(minimq_common::names::from_environment)
        .unwrap_or_else(|| DEFAULT_NAME_SERVER.to_owned());
    minimq_common::names::parse_list(&servers.replace(',', ";"))
        .map_err(|error| Failure::Usage(error.to_string()))?;
    let timeout = timeout(text("timeout").as_deref())?;
    let mut builder = Client::builder().name_servers(servers).tls(tls.client());
    if let Some(account) = credentials::find(&matches)? {
        builder = builder.credentials(account);
    }
    if let Some(timeout) = timeout {
        builder = builder.request_timeout(timeout).connect_timeout(timeout);
    }
    let client = builder.build().await?;
    let mut admin = client.admin();
    if let Some(timeout) = timeout {
        admin = admin.timeout(timeout);
    }
    if matches.get_flag("dry-run") {
        admin = admin.dry_run();
    }
    Context::new(client, admin, form, matches)
}

/// Runs a command. For a dry run, returns the requests that would have been sent.
pub(crate) async fn outcome_of(spec: &CommandSpec, cx: &Context) -> Outcome {
    let report = (spec.run)(cx).await?.missing(cx.reach.take_unreached());
    Ok(if cx.dry_run {
        plan::instead_of(report, cx.admin.planned())
    } else {
        report
    })
}

fn timeout(text: Option<&str>) -> Result<Option<Duration>, Failure> {
    let Some(text) = text else { return Ok(None) };
    match text.trim().parse::<f64>() {
        Ok(seconds) if seconds > 0.0 && seconds <= MAX_TIMEOUT_S => {
            Ok(Some(Duration::from_secs_f64(seconds)))
        }
        _ => Err(Failure::Usage(format!(
            "--timeout is \"{text}\", it must be seconds, above 0 and up to {MAX_TIMEOUT_S}"
        ))),
    }
}

/// On a terminal, asks before something is destroyed.
fn confirm(spec: &CommandSpec, matches: &ArgMatches) -> Result<(), Failure> {
    let Some(danger) = spec.danger else {
        return Ok(());
    };
    if !question::is_wanted(|flag| matches.get_flag(flag)) {
        return Ok(());
    }
    let options: Vec<String> = spec
        .options
        .iter()
        .filter_map(|option| {
            let value = matches.try_get_one::<String>(option.long).ok().flatten()?;
            Some(format!("{}={value}", option.long))
        })
        .collect();
    question::ask(&format!("This {danger} ({})", options.join(", ")))
}
