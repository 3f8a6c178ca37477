//! The registry of all commands, and their lookup by name.

use clap::Command;
use minimq_common::similar::most_similar;

use crate::commands::minimq::completion::{CompletionArgs, script};
use crate::commands::minimq::{
    archive_files, backup, broker_internals, cluster_wait, config_check, consume, dead_letters,
    diagnosis, filter_deploy, filter_new, filter_servers, filter_test, find, import_metadata,
    listing, queue_offset, quotas, retention, send, status, store_files, tail, timers,
};
use crate::commands::nouns::{NOUNS, Noun, Verb};
use crate::commands::rocketmq::{
    acl_accounts, acl_policies, allocation, brokers, cleanup, consume_mode, consume_queues,
    election, exports, groups, members, message_queries, monitoring, name_servers, offsets,
    print_messages, probes, progress, replication, send_message, statistics, topics, traces, users,
};
use crate::console;
use crate::syntax::command::{CommandSpec, Run};

/// Declared here because it needs the list of all commands.
const COMPLETION: CommandSpec = CommandSpec {
    name: "completion",
    about: "Print a script that completes commands and options in a shell",
    example: "completion bash > /etc/bash_completion.d/mqadmin",
    confirmation: None,
    run: &Run::offline(async |_, args: &CompletionArgs| Ok(script(args, parsers()))),
};

/// The flat commands by family, in the order of the help.
pub(crate) fn families() -> Vec<(&'static str, Vec<&'static CommandSpec>)> {
    let family =
        |name, parts: &[&'static [CommandSpec]]| (name, parts.iter().copied().flatten().collect());
    vec![
        family(
            "The whole cluster",
            &[
                status::COMMANDS,
                diagnosis::COMMANDS,
                cluster_wait::COMMANDS,
                config_check::COMMANDS,
                crate::commands::minimq::cluster_file::COMMANDS,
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
                consume_mode::COMMANDS,
                queue_offset::COMMANDS,
                dead_letters::COMMANDS,
            ],
        ),
        family(
            "Messages",
            &[
                find::COMMANDS,
                message_queries::COMMANDS,
                traces::COMMANDS,
                print_messages::COMMANDS,
                tail::COMMANDS,
                send::COMMANDS,
                consume::COMMANDS,
                send_message::COMMANDS,
                timers::COMMANDS,
                consume_queues::COMMANDS,
            ],
        ),
        family(
            "Clusters and brokers",
            &[
                brokers::COMMANDS,
                replication::COMMANDS,
                election::COMMANDS,
                cleanup::COMMANDS,
                broker_internals::COMMANDS,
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
            &[
                backup::COMMANDS,
                store_files::COMMANDS,
                archive_files::COMMANDS,
            ],
        ),
        family(
            "Filters",
            &[
                filter_new::COMMANDS,
                filter_test::COMMANDS,
                filter_deploy::COMMANDS,
                filter_servers::COMMANDS,
            ],
        ),
        family("Name servers", &[name_servers::COMMANDS]),
        family(
            "Access control",
            &[
                users::COMMANDS,
                acl_policies::COMMANDS,
                acl_accounts::COMMANDS,
            ],
        ),
        family("Quotas", &[quotas::COMMANDS]),
        family("The shell", &[&[COMPLETION]]),
    ]
}

pub(crate) fn all() -> impl Iterator<Item = &'static CommandSpec> {
    families().into_iter().flat_map(|(_, specs)| specs)
}

pub(crate) fn verbs(noun: &Noun) -> impl Iterator<Item = (&'static str, &'static CommandSpec)> {
    noun.verbs.iter().filter_map(|verb| match verb {
        Verb::Command(spec) => Some((verb.word(), spec)),
        Verb::Alias(word, command) => Some((*word, find(command)?)),
    })
}

/// Flat commands, each with the noun and verb that do the same job but take different options.
const NOUN_VERB_EQUIVALENTS: &[(&str, &str)] = &[
    ("updateTopic", "topic alter"),
    ("updateTopicPerm", "topic alter"),
    ("deleteTopic", "topic delete"),
    ("purgeTopic", "topic purge"),
    ("topicRoute", "topic describe"),
    ("topicStatus", "topic describe"),
    ("sendMessage", "topic produce"),
    ("findMessages", "topic search"),
    ("queryMsgByKey", "topic search"),
    ("updateSubGroup", "group alter"),
    ("deleteSubGroup", "group delete"),
    ("getConsumerConfig", "group describe"),
    ("consumerProgress", "group describe"),
    ("resetOffsetByTime", "group seek"),
    ("skipAccumulatedMessage", "group seek"),
    ("deadLetterList", "dlq list"),
    ("deadLetterReplay", "dlq replay"),
    ("deadLetterDiscard", "dlq discard"),
    ("createUser", "user create"),
    ("updateUser", "user alter"),
    ("deleteUser", "user delete"),
    ("getUser", "user describe"),
    ("getAcl", "user describe"),
    ("createAcl", "user grant"),
    ("updateAcl", "user grant"),
    ("deleteAcl", "user revoke"),
    ("updateAccountQuota", "quota set"),
    ("getBrokerConfig", "broker describe"),
    ("updateBrokerConfig", "broker alter"),
    ("skipMessage", "group skip"),
    ("setQueueOffset", "group move"),
    ("setConsumeMode", "group mode"),
    ("timerList", "timer list"),
    ("electMaster", "broker elect"),
    ("archiveStatus", "archive describe"),
];

/// The noun and the verb that do the job of a flat command.
pub(crate) fn verb_for(flat: &str) -> Option<String> {
    // If several nouns have an alias of the flat command, the last noun wins.
    let alias = NOUNS.iter().rev().find_map(|noun| {
        let (verb, _) = verbs(noun).find(|(_, spec)| spec.name == flat && !noun.owns(spec))?;
        Some(format!("{} {verb}", noun.name))
    });
    let equivalent = NOUN_VERB_EQUIVALENTS.iter().find(|(name, _)| *name == flat);
    alias.or_else(|| equivalent.map(|(_, verb)| (*verb).to_owned()))
}

fn parsers() -> impl Iterator<Item = Command> {
    let nouns = NOUNS.iter().map(|noun| {
        let verbs = verbs(noun)
            .map(|(verb, spec)| spec.to_clap_as(&format!("{} {verb}", noun.name)).name(verb));
        Command::new(noun.name).subcommands(verbs)
    });
    nouns.chain(all().map(CommandSpec::to_clap))
}

/// Alternative command names: those of RocketMQ's `mqadmin`, and those that people are likely to try.
const ALIASES: &[(&str, &str)] = &[
    ("deleteAccessConfig", "deleteAclConfig"),
    ("listTopics", "topicList"),
    ("topics", "topicList"),
    ("describeTopic", "topicStatus"),
    ("deleteGroup", "deleteSubGroup"),
    ("listGroups", "groupList"),
    ("groups", "groupList"),
    ("describeGroup", "consumerProgress"),
    ("consumerLag", "consumerProgress"),
    ("lag", "consumerProgress"),
    ("listBrokers", "clusterList"),
    ("brokers", "clusterList"),
];

pub(crate) fn find(name: &str) -> Option<&'static CommandSpec> {
    let name = ALIASES
        .iter()
        .find(|(alias, _)| alias.eq_ignore_ascii_case(name))
        .map_or(name, |(_, name)| name);
    all().find(|spec| spec.name.eq_ignore_ascii_case(name))
}

pub(crate) fn similar_flat_command(name: &str) -> Option<&'static str> {
    let aliases = ALIASES.iter().map(|(alias, _)| *alias);
    let known = || all().map(|spec| spec.name);
    let close_match = most_similar(name, known().chain(aliases)).and_then(find);
    // Without a close match, suggest the shortest command that contains the typed name.
    let contains_name = |known: &&str| known.to_lowercase().contains(&name.to_lowercase());
    let shortest_containing = || {
        known()
            .filter(contains_name)
            .min_by_key(|known| known.len())
    };
    close_match
        .map(|spec| spec.name)
        .or_else(|| shortest_containing().filter(|_| name.len() > 2))
}

/// Splits a command line into its flat command and the remaining words. The name may be typed as two words in either
/// order: `cluster list` and `list cluster` both find `clusterList`.
pub(crate) fn split_command(words: &[String]) -> Option<(&'static CommandSpec, &[String])> {
    let (first, rest) = words.split_first()?;
    let two_word_match = rest.split_first().and_then(|(second, rest)| {
        let spec =
            find(&format!("{first}{second}")).or_else(|| find(&format!("{second}{first}")))?;
        Some((spec, rest))
    });
    // A one-word match wins, except for `export`: `export metadata` means `exportMetadata`.
    let one_word_match =
        find(first).filter(|spec| spec.name != "export" || two_word_match.is_none());
    one_word_match.map(|spec| (spec, rest)).or(two_word_match)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::syntax::command::takes_value;

    const STOCK_COMMAND_COUNT: usize = 56;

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
            let [command, _usage, short, long, has_value] = fields.as_slice() else {
                panic!("{line}")
            };
            let spec = find(command).unwrap_or_else(|| panic!("{command} is missing"));
            *commands.entry((*command).to_owned()).or_default() += 1;
            if ["h", "n"].contains(short) {
                continue;
            }
            let parser = spec.to_clap();
            let option = parser
                .get_arguments()
                .find(|option| option.get_short() == short.chars().next())
                .unwrap_or_else(|| panic!("{command} lacks -{short}"));
            let stock_long: String = long.split_whitespace().collect::<Vec<_>>().join(" ");
            let our_long = option.get_long().unwrap().to_ascii_lowercase();
            assert_eq!(
                our_long,
                stock_long.to_ascii_lowercase().replace(' ', "-"),
                "{command} -{short}"
            );
            assert_eq!(
                takes_value(option),
                *has_value == "True",
                "{command} -{short}"
            );
        }
        assert_eq!(commands.len(), STOCK_COMMAND_COUNT, "{commands:?}");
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
        assert_eq!(count, STOCK_COMMAND_COUNT);
    }
}
