//! The entry point of `mqadmin`, from the arguments to the exit status.

use std::convert::Infallible;
use std::process::ExitCode;

use clap::{ArgMatches, FromArgMatches};
use minimq_ops::connection::context::Context;
use minimq_ops::connection::reachability::Needs;
use minimq_ops::connection::tls::TlsKeys;
use minimq_ops::failure::Failure;
use minimq_ops::options::common_args::CommonArgs;
use minimq_ops::options::confirmation;
use minimq_ops::output::dry_run;
use minimq_ops::output::report::{Report, print, warn};
use minimq_ops::process::{self, Captured, Stream};
use minimq_ops::wording;

use super::dispatch::{Invocation, resolve};
use super::help;
use super::node_names::{BROKER_ARGUMENT, broker_of_named_node};
use super::unused_options::ineffective_option_warnings;
use crate::cli::nouns::noun_named;
use crate::context;
use crate::syntax::command::{
    CommandSpec, Mode, Outcome, is_command_specific, name_of, takes_value,
};
use crate::syntax::parse::parse;
use crate::syntax::rocketmq_spellings::normalise;

/// Exit status if a command has done only part of its work, for example because a set was unreached.
const EXIT_INCOMPLETE: u8 = 4;

/// Runs `mqadmin`, and returns the exit status.
pub fn run(arguments: impl IntoIterator<Item = String>) -> ExitCode {
    let arguments: Vec<String> = arguments.into_iter().skip(1).collect();
    ExitCode::from(main(&arguments))
}

/// Runs `mqadmin` inside this process, which saves tests the start of a program. `arguments` lack the program's name.
/// The command has no input, terminal or environment variables, and its times are in UTC.
pub fn run_captured(arguments: &[String]) -> (u8, Captured) {
    process::capture(|| main(arguments))
}

fn main(arguments: &[String]) -> u8 {
    let words = Vec::from_iter(arguments.iter().map(String::as_str));
    match words[..] {
        [] if process::is_terminal(Stream::Output) => print_and_succeed(&help::overview()),
        // Scripts get the list of flat commands, as from RocketMQ's `mqadmin`.
        [] | ["help"] => print_and_succeed(&help::flat_commands()),
        ["-h" | "--help"] => print_and_succeed(&help::overview()),
        ["-V" | "--version" | "version"] => {
            print_and_succeed(concat!("mqadmin ", env!("CARGO_PKG_VERSION"), "\n"))
        }
        ["help", "options"] => print_and_succeed(&help::common_options()),
        ["help", ..] => help_for(&arguments[1..]),
        _ => {
            let (leading, line) = arguments.split_at(words_in_leading_options(&words));
            run_command(line, leading)
        }
    }
}

fn words_in_leading_options(words: &[&str]) -> usize {
    let selects_name_servers =
        |option: &str| ["-n", "--namesrvAddr", "--context"].contains(&option);
    let mut remaining = words;
    loop {
        // An option counts only if a word follows it, because the last word must remain as the command's name.
        remaining = match remaining {
            [option, _, _, ..] if selects_name_servers(option) => &remaining[2..],
            ["--json", _, ..] => &remaining[1..],
            [word, _, ..]
                if word
                    .split_once('=')
                    .is_some_and(|(option, _)| selects_name_servers(option)) =>
            {
                &remaining[1..]
            }
            _ => return words.len() - remaining.len(),
        };
    }
}

/// `leading` has the options that came before the command. Returns the exit status.
fn run_command(line: &[String], leading: &[String]) -> u8 {
    match resolve(line) {
        Some(call) => report_outcome(&call.name, confirm_and_run(&call, leading)),
        None => handle_missing_command(line),
    }
}

fn print_and_succeed(text: &str) -> u8 {
    let _ = print(text);
    0
}

fn handle_missing_command(words: &[String]) -> u8 {
    if let [first, rest @ ..] = words
        && let Some(noun) = noun_named(first)
        && rest
            .iter()
            .all(|word| ["-h", "--help", "help"].contains(&word.as_str()))
    {
        return print_and_succeed(&help::noun_help(noun));
    }
    help::unknown_command_lines(words)
        .iter()
        .for_each(|line| warn(line));
    1
}

fn help_for(words: &[String]) -> u8 {
    match resolve(&[words, &["--help".to_owned()]].concat()) {
        Some(call) if process::is_captured() => {
            print_and_succeed(&call.parser().render_help().to_string())
        }
        Some(call) => {
            let _ = call.parser().print_help();
            0
        }
        None => handle_missing_command(words),
    }
}

/// A stock command keeps RocketMQ's wording, and gets no `precheck` before the confirmation.
fn confirm_and_run(call: &Invocation<'_>, leading: &[String]) -> Outcome {
    let (spec, parser) = (call.spec, call.parser());
    let line = normalise(&parser, &[leading, call.words].concat());
    let matches = parse(parser, &line).map_err(|failure| help::with_tip(&call.name, failure))?;
    let common = common_args(spec, &matches)?;
    let format = common.output_format();
    let json_on_one_line = false;
    if call.is_stock() {
        wording::use_stock_wording();
    }
    let mut precheck_report = Report::default();
    if let Some(effect) = spec
        .confirmation
        .filter(|_| confirmation::should_ask(&common))
    {
        if !call.is_stock() {
            precheck_report = precheck(call, &line, &matches)?;
        }
        // A command that would delete something absent succeeds, with nothing to confirm or run.
        if precheck_report.has_found_nothing() {
            print(&precheck_report.to_string_in(format, json_on_one_line))?;
            return Ok(precheck_report);
        }
        for warning in precheck_report
            .warnings()
            .iter()
            .chain(precheck_report.failures())
        {
            warn(&format!("mqadmin {}: warning: {warning}", call.name));
        }
        confirm(call, (effect, precheck_report.effect()), &common, &matches)?;
    }
    for warning in ineffective_option_warnings(spec.run.mode(), &common, &line) {
        warn(&format!("mqadmin {}: warning: {warning}", call.name));
    }
    let report = execute(call, common, &line, &matches, with_dry_run_plan)?;
    print(&report.to_string_in(format, json_on_one_line))?;
    // The precheck's warnings were printed above.
    Ok(report.without_warnings(precheck_report.warnings()))
}

fn common_args(spec: &CommandSpec, matches: &ArgMatches) -> Result<CommonArgs, Failure> {
    let mut common = CommonArgs::from_arg_matches(matches)?;
    // The `context` commands do not load the saved context, so that they can repair a broken one.
    if !context::NOUN.owns(spec) {
        common.load_context()?;
    }
    Ok(common)
}

/// Runs the command as a dry run first, so that the user is not asked to confirm a command that would fail, for example
/// on a mistyped name.
fn precheck(call: &Invocation<'_>, line: &[String], matches: &ArgMatches) -> Outcome {
    let common = CommonArgs {
        dry_run: true,
        ..common_args(call.spec, matches)?
    };
    execute(call, common, line, matches, |_, report| report)
}

fn report_outcome(name: &str, outcome: Outcome) -> u8 {
    match outcome {
        Ok(report) => {
            for warning in report.warnings() {
                warn(&format!("mqadmin {name}: warning: {warning}"));
            }
            for failure in report.failures() {
                warn(&format!("mqadmin {name}: {failure}"));
            }
            if report.failures().is_empty() {
                0
            } else {
                EXIT_INCOMPLETE
            }
        }
        Err(Failure::Syntax(error)) => {
            match (process::is_captured(), error.use_stderr()) {
                (false, _) => _ = error.print(),
                (true, false) => _ = print(&error.to_string()),
                (true, true) => process::write_error(&error.to_string()),
            }
            // clap also returns `--help` as an error. The help goes to standard output, and its exit status is 0.
            u8::from(error.use_stderr())
        }
        Err(failure @ Failure::ReaderGone) => failure.exit_status(),
        Err(failure) => {
            // Indent all lines but the first, so that a line break in a user-supplied name cannot forge a line of
            // output.
            let described = failure.describe();
            let mut lines = described.lines();
            warn(&format!(
                "mqadmin {name}: {}",
                lines.next().unwrap_or_default()
            ));
            lines.for_each(|line| warn(&format!("    {line}")));
            if let Some(advice) = failure.advice() {
                warn(&format!("  try: {advice}"));
            }
            if matches!(failure, Failure::Usage(_) | Failure::Value { .. }) {
                warn(&format!("  see: mqadmin help {name}"));
            }
            failure.exit_status()
        }
    }
}

/// Runs the command on a new runtime, and warns about broker sets that were not reached or have no slave in sync.
fn execute(
    call: &Invocation<'_>,
    common: CommonArgs,
    line: &[String],
    matches: &ArgMatches,
    finish_report: fn(&Context, Report) -> Report,
) -> Outcome {
    let name = &call.name;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::io("cannot start", error))?;
    let outcome = runtime.block_on(async {
        let tls = TlsKeys::from_args(&common)?;
        let cx = Context::connect(common, &tls).await?;
        let mut matches = matches.clone();
        if matches!(call.spec.run.mode(), Mode::Online | Mode::Endless(_)) {
            let clusters = cx.discover().await;
            // If the broker was given by its node's name, parse the line again with the broker's address in place of
            // the name.
            if let Some(clusters) = &clusters
                && let Ok(Some(typed)) = matches.try_get_one::<String>(BROKER_ARGUMENT)
                && let Some(addr) = broker_of_named_node(&cx, clusters, typed).await
            {
                let as_address = move |_: &str| Ok::<_, Infallible>(addr.clone());
                matches = parse(call.parser().mut_args(|arg| match arg.get_id() == BROKER_ARGUMENT {
                    true => arg.value_parser(as_address.clone()),
                    false => arg,
                }), line)?;
            }
            // Keep the name servers' answer for the command's first lookup, unless it could go stale while the command
            // waits for a confirmation or runs without end.
            if call.spec.confirmation.is_none() && matches!(call.spec.run.mode(), Mode::Online) {
                cx.prefetched_clusters.replace(clusters);
            }
        }
        let outcome = run_and_collect_warnings(call.spec, &cx, &matches).await.map(|report| finish_report(&cx, report));
        if outcome.as_ref().is_err_and(Failure::is_missing_route) {
            // A topic also has no route while all its broker sets are down. So record the sets that are down as
            // unreached. If that lookup fails too, the command's own error is enough.
            let _ = cx.record_all_unreached_sets(Needs::AnyMember).await;
        }
        // Print the unreached sets here, because a command that has failed has no report to list them.
        let unreached = cx.reach.take_unreached();
        for set in &unreached {
            warn(&format!("mqadmin {name}: {set}"));
        }
        for master in cx.admin.masters_without_slave() {
            warn(&format!("mqadmin {name}: warning: {master} has no slave in sync, so the change is on that broker \
                           only"));
        }
        // A missing topic or group may exist on an unreached set, so report "not found" as inconclusive.
        outcome.map_err(|failure| if unreached.is_empty() { failure } else { failure.into_inconclusive() })
    });
    // Do not wait for threads that read standard input.
    runtime.shutdown_background();
    outcome
}

async fn run_and_collect_warnings(
    spec: &CommandSpec,
    cx: &Context,
    matches: &ArgMatches,
) -> Outcome {
    Ok(spec
        .run
        .run(cx, matches)
        .await?
        .with_warnings(cx.reach.take_warnings())
        .with_failures(cx.reach.take_unreached()))
}

/// In a dry run, replaces the report with a list of the requests that would have been sent.
fn with_dry_run_plan(cx: &Context, report: Report) -> Report {
    if cx.dry_run {
        dry_run::dry_run_report(report, &cx.admin, &cx.planned_resizes.take())
    } else {
        report
    }
}

/// `effect` is that of the command in general, and `counts` what the precheck has found.
fn confirm(
    call: &Invocation<'_>,
    (effect, counts): (&str, Option<&str>),
    common: &CommonArgs,
    matches: &ArgMatches,
) -> Result<(), Failure> {
    let options: Vec<String> = call
        .parser()
        .get_arguments()
        .filter(|option| is_command_specific(option) && takes_value(option))
        .filter_map(|option| {
            let values = matches.get_raw(option.get_id().as_str())?;
            let values = Vec::from_iter(values.map(|value| value.to_string_lossy()));
            Some(format!("{}={}", name_of(option), values.join(" ")))
        })
        .chain(
            common
                .saved
                .iter()
                .map(|saved| format!("context={}", saved.name)),
        )
        .collect();
    let counts = counts
        .map(|counts| format!(". {counts}"))
        .unwrap_or_default();
    confirmation::ask(&format!("This {effect} ({}){counts}", options.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::command_list::find;

    fn normalised(words: &[&str]) -> Vec<String> {
        let words = Vec::from_iter(words.iter().map(|word| (*word).to_owned()));
        resolve(&words).map_or(words.clone(), |call| {
            normalise(&call.spec.to_clap(), call.words)
        })
    }

    #[test]
    fn values_that_look_like_options_stay_as_they_were_typed() {
        for line in [
            "sendMessage -t T --body -topic",
            "topicRoute -lt -list",
            "updateSubGroup -g -ojson",
            "topicRoute -t -l true",
        ] {
            let words = Vec::from_iter(line.split(' '));
            assert_eq!(normalised(&words), words);
        }
        for words in [
            ["T", "--", "-file=a.csv", "-key"].as_slice(),
            &["T", "-p", "-key=17"],
        ] {
            assert_eq!(
                normalised(&[&["topic", "produce"], words].concat())[1..],
                *words
            );
        }
    }

    #[test]
    fn a_letter_with_two_meanings_is_told_by_its_value() {
        for (typed, meant) in [
            ("-o json", "--output json"),
            ("-o=json", "--output=json"),
            ("-o 17", "-o 17"),
            ("-c East", "--cluster East"),
            ("-c true -g G", "-c -g G"),
            ("-c -g G", "-c -g G"),
        ] {
            let words = Vec::from_iter(["resetOffsetByTime"].into_iter().chain(typed.split(' ')));
            assert_eq!(normalised(&words)[1..].join(" "), meant);
        }
    }

    #[test]
    fn every_option_of_rocketmq_5_is_known() {
        for row in include_str!("../../../tests/golden/mqadmin/options-5.5.tsv")
            .lines()
            .skip(1)
        {
            let [command, short, long, has_value] = row.split('\t').collect::<Vec<_>>()[..] else {
                panic!("{row}")
            };
            for name in [short, long].into_iter().filter(|name| !name.is_empty()) {
                let value_or_flag = if has_value == "True" { "1" } else { "--yes" };
                let line = normalised(&[command, &format!("-{name}"), value_or_flag]);
                let parser = find(&line[0]).unwrap().to_clap();
                let name = line[1].trim_start_matches('-');
                let option = parser.get_arguments().find(|arg| {
                    arg.get_short()
                        .is_some_and(|letter| letter.to_string() == name)
                        || arg.get_long() == Some(name)
                        || arg.get_all_aliases().unwrap_or_default().contains(&name)
                });
                assert_eq!(option.map(takes_value), Some(has_value == "True"), "{row}");
            }
        }
    }

    #[test]
    fn case_and_single_dashes_are_accepted() {
        assert_eq!(
            normalised(&["TOPICROUTE", "-topic", "T", "-n", "a:1"]),
            ["topicRoute", "--topic", "T", "-n", "a:1"]
        );
        assert_eq!(
            normalised(&["topicRoute", "-tT", "-topic=T"]),
            ["topicRoute", "-tT", "--topic=T"]
        );
        assert_eq!(normalised(&["nonsense", "-topic"]), ["nonsense", "-topic"]);
    }

    #[test]
    fn a_date_and_a_time_without_quotes_are_one_value() {
        assert_eq!(
            normalised(&["resetOffsetByTime", "-s", "2026-12-23", "13:00", "-g", "G"]),
            ["resetOffsetByTime", "-s", "2026-12-23 13:00", "-g", "G"]
        );
        let others = ["sendMessage", "-p", "2026-12-23", "13:00"];
        assert_eq!(normalised(&others), others);
    }
}
