//! The commands. Each file has one family.

pub(crate) mod access;
pub(crate) mod allocation;
mod archive_files;
mod backup;
pub(crate) mod brokers;
pub(crate) mod completion;
pub(crate) mod configuration;
pub(crate) mod dead_letters;
pub(crate) mod diagnosis;
pub(crate) mod election;
pub(crate) mod exports;
pub(crate) mod filter_deploy;
pub(crate) mod filter_new;
mod filter_test;
pub(crate) mod filters;
pub(crate) mod find;
pub(crate) mod groups;
pub(crate) mod health;
pub(crate) mod housekeeping;
pub(crate) mod import;
mod import_metadata;
pub(crate) mod internals;
pub(crate) mod listing;
pub(crate) mod members;
pub(crate) mod message_files;
pub(crate) mod message_queries;
mod metadata_check;
pub(crate) mod monitoring;
pub(crate) mod name_servers;
pub(crate) mod offline;
pub(crate) mod offsets;
pub(crate) mod one_queue;
pub(crate) mod overview;
mod policies;
pub(crate) mod printing;
pub(crate) mod probes;
pub(crate) mod progress;
pub(crate) mod queues;
mod quotas;
pub(crate) mod ranking;
pub(crate) mod receiving;
mod replaced_entries;
pub(crate) mod replication;
mod retention;
pub(crate) mod sending;
pub(crate) mod shape;
pub(crate) mod shorter_time;
mod statistics;
pub(crate) mod tail;
pub(crate) mod timers;
pub(crate) mod topics;
pub(crate) mod traces;
pub(crate) mod transfer;
mod user_copies;
mod user_gaps;
mod users;
pub(crate) mod wasm;

use std::time::Duration;

use crate::command::{CommandSpec, Outcome};
use crate::console;
use crate::context::Context;
use crate::failure::Failure;
use crate::report::{Report, warn};
use crate::text;

/// Longest pause between two rounds, s.
const MAX_INTERVAL_S: f64 = 86_400.0;

/// All commands by family, in the order of the help.
pub(crate) fn families() -> Vec<(&'static str, Vec<&'static CommandSpec>)> {
    let family =
        |name, parts: &[&'static [CommandSpec]]| (name, parts.iter().copied().flatten().collect());
    vec![
        family(
            "The whole cluster",
            &[
                overview::COMMANDS,
                diagnosis::COMMANDS,
                health::COMMANDS,
                configuration::COMMANDS,
                console::COMMANDS,
            ],
        ),
        family("Topics", &[topics::COMMANDS, allocation::COMMANDS]),
        family("Retention and the archive", &[retention::COMMANDS]),
        family(
            "Consumer and producer groups",
            &[
                groups::COMMANDS,
                members::COMMANDS,
                progress::COMMANDS,
                offsets::COMMANDS,
                receiving::COMMANDS,
                one_queue::COMMANDS,
                dead_letters::COMMANDS,
            ],
        ),
        family(
            "Messages",
            &[
                find::COMMANDS,
                message_queries::COMMANDS,
                traces::COMMANDS,
                printing::COMMANDS,
                tail::COMMANDS,
                transfer::COMMANDS,
                sending::COMMANDS,
                timers::COMMANDS,
                queues::COMMANDS,
            ],
        ),
        family(
            "Clusters and brokers",
            &[
                brokers::COMMANDS,
                replication::COMMANDS,
                election::COMMANDS,
                housekeeping::COMMANDS,
                internals::COMMANDS,
                listing::COMMANDS,
            ],
        ),
        family(
            "Figures and probes",
            &[
                statistics::COMMANDS,
                probes::COMMANDS,
                monitoring::COMMANDS,
                exports::COMMANDS,
                import_metadata::COMMANDS,
            ],
        ),
        family(
            "Stores on disk",
            &[backup::COMMANDS, offline::COMMANDS, archive_files::COMMANDS],
        ),
        family(
            "Filters",
            &[
                filter_new::COMMANDS,
                filter_test::COMMANDS,
                filter_deploy::COMMANDS,
                filters::COMMANDS,
            ],
        ),
        family("Name servers", &[name_servers::COMMANDS]),
        family(
            "Access control",
            &[users::COMMANDS, policies::COMMANDS, access::COMMANDS],
        ),
        family("Quotas", &[quotas::COMMANDS]),
        family("The shell", &[completion::COMMANDS]),
    ]
}

/// All commands.
pub(crate) fn all() -> impl Iterator<Item = &'static CommandSpec> {
    families().into_iter().flat_map(|(_, specs)| specs)
}

/// Runs `act` once. If the option `interval` has a value in seconds, runs it repeatedly and shows each report;
/// `--times` limits how often.
async fn repeat<F>(cx: &Context, interval: &str, act: impl Fn() -> F) -> Outcome
where
    F: Future<Output = Outcome>,
{
    let Some(seconds) = cx.optional_number::<f64>(interval)? else {
        return act().await;
    };
    if !(0.0..=MAX_INTERVAL_S).contains(&seconds) {
        return Err(Failure::Usage(format!(
            "--{interval} is {seconds}, it must be from 0 to {MAX_INTERVAL_S} seconds"
        )));
    }
    let times = cx.rounds()?;
    let mut incomplete = 0;
    let mut done = 0;
    loop {
        let report = act().await?.missing(cx.reach.take_unreached());
        incomplete += u64::from(!report.not_done().is_empty());
        cx.show(&report)?;
        for missing in report.not_done() {
            warn(&format!("mqadmin: {missing}"));
        }
        done += 1;
        if times.is_some_and(|times| done >= times) {
            return Ok(after_rounds(incomplete));
        }
        tokio::time::sleep(Duration::from_secs_f64(seconds)).await;
    }
}

/// The result of a command that has shown its rounds, and what was missing in them.
fn after_rounds(incomplete: u64) -> Report {
    let rounds = text::count_as(incomplete, "round was", "rounds were");
    Report::shown().missing((incomplete > 0).then(|| format!("{rounds} incomplete")))
}

#[cfg(test)]
pub(crate) mod tests {
    use std::collections::BTreeMap;

    use super::all;
    use crate::command::{Kind, find};

    #[test]
    fn names_and_letters_are_unique_and_every_command_has_an_example() {
        let mut names: Vec<_> = all().map(|spec| spec.name.to_ascii_lowercase()).collect();
        let count = names.len();
        names.sort();
        names.dedup();
        assert_eq!(names.len(), count);
        for spec in all() {
            assert!(spec.example.starts_with(spec.name), "{}", spec.name);
            spec.to_clap().debug_assert();
        }
    }

    fn golden(file: &str) -> String {
        let path = format!(
            "{}/../tests/golden/mqadmin/{file}",
            env!("CARGO_MANIFEST_DIR")
        );
        std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"))
    }

    #[test]
    fn every_stock_command_is_here_with_its_letters_names_and_kinds() {
        let mut commands: BTreeMap<String, usize> = BTreeMap::new();
        for line in golden("options.tsv").lines().skip(1) {
            let fields: Vec<&str> = line.split('\t').collect();
            let [command, _, short, long, has_value] = fields.as_slice() else {
                panic!("{line}")
            };
            let spec = find(command).unwrap_or_else(|| panic!("{command} is missing"));
            *commands.entry((*command).to_owned()).or_default() += 1;
            if ["h", "n"].contains(short) {
                continue;
            }
            let option = spec
                .options
                .iter()
                .find(|option| option.short.to_string() == *short)
                .unwrap_or_else(|| panic!("{command} lacks -{short}"));
            let readable: String = long.split_whitespace().collect::<Vec<_>>().join(" ");
            let own = option.long.to_ascii_lowercase();
            assert_eq!(
                own,
                readable.to_ascii_lowercase().replace(' ', "-"),
                "{command} -{short}"
            );
            assert_eq!(
                option.kind != Kind::Flag,
                *has_value == "True",
                "{command} -{short}"
            );
        }
        assert_eq!(commands.len(), 56, "{commands:?}");
    }

    #[test]
    fn the_stock_list_of_commands_has_the_same_names_and_other_descriptions() {
        let text: serde_json::Value = serde_json::from_str(&golden("no-arguments.json")).unwrap();
        let list = text[0]["stdout"].as_str().unwrap();
        let mut count = 0;
        for line in list.lines().filter(|line| line.starts_with("   ")) {
            let (name, about) = line.trim().split_once(' ').unwrap();
            let spec = find(name).unwrap_or_else(|| panic!("{name} is missing"));
            assert_eq!(spec.name, name);
            assert_ne!(spec.about, about.trim(), "{name}");
            count += 1;
        }
        assert_eq!(count, 56);
    }
}
