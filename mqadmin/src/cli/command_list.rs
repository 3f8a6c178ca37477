//! The registry of all commands, and their lookup by name.

use clap::Command;
use minimq_common::similar::most_similar;

use crate::broker::{diagnostics, listing};
use crate::cli::completion::{CompletionArgs, script};
use crate::cli::nouns::NOUNS;
use crate::cluster::{config_check, file, import_metadata, overview};
use crate::filter::{deploy, servers};
use crate::stock::{
    acl_accounts, acl_policies, allocation, brokers, cleanup, consume_mode, consume_queues,
    election, exports, groups, members, message_queries, monitoring, name_servers, offsets,
    print_messages, probes, progress, replication, send_message, statistics, topics, traces, users,
};
use crate::syntax::command::{CommandSpec, Run};
use crate::syntax::noun::{Noun, Verb};
use crate::{backup, console, store_files};

/// Declared here because it needs the list of all commands.
const COMPLETION: CommandSpec = CommandSpec {
    name: "completion",
    about: "Print a script that completes commands and options in a shell",
    example: "completion bash > /etc/bash_completion.d/mqadmin",
    confirmation: None,
    run: &Run::offline(async |_, args: &CompletionArgs| Ok(script(args, parsers()))),
};

/// RocketMQ's commands by family, in the order of the help.
const STOCK_FAMILIES: &[(&str, &[&[CommandSpec]])] = &[
    ("Topics", &[topics::COMMANDS, allocation::COMMANDS]),
    (
        "Consumer and producer groups",
        &[
            groups::COMMANDS,
            members::COMMANDS,
            progress::COMMANDS,
            offsets::COMMANDS,
            consume_mode::COMMANDS,
        ],
    ),
    (
        "Messages",
        &[
            message_queries::COMMANDS,
            traces::COMMANDS,
            print_messages::COMMANDS,
            send_message::COMMANDS,
            consume_queues::COMMANDS,
        ],
    ),
    (
        "Clusters and brokers",
        &[
            brokers::COMMANDS,
            replication::COMMANDS,
            election::COMMANDS,
            cleanup::COMMANDS,
        ],
    ),
    (
        "Figures and probes",
        &[
            statistics::COMMANDS,
            probes::COMMANDS,
            monitoring::COMMANDS,
            exports::COMMANDS,
        ],
    ),
    ("Name servers", &[name_servers::COMMANDS]),
    (
        "Access control",
        &[
            users::COMMANDS,
            acl_policies::COMMANDS,
            acl_accounts::COMMANDS,
        ],
    ),
];

/// Our own commands that have no noun.
const OWN_FAMILIES: &[(&str, &[&[CommandSpec]])] = &[
    (
        "The whole cluster",
        &[
            overview::COMMANDS,
            console::COMMANDS,
            config_check::COMMANDS,
            file::COMMANDS,
            import_metadata::COMMANDS,
        ],
    ),
    (
        "Inside servers",
        &[
            diagnostics::COMMANDS,
            listing::COMMANDS,
            deploy::COMMANDS,
            servers::COMMANDS,
        ],
    ),
    ("Stores on disk", &[backup::COMMANDS, store_files::COMMANDS]),
    ("The shell", &[&[COMPLETION]]),
];

/// The flat commands by family.
pub(crate) fn families() -> impl Iterator<Item = (&'static str, Vec<&'static CommandSpec>)> {
    let families = STOCK_FAMILIES.iter().chain(OWN_FAMILIES);
    families.map(|(name, parts)| (*name, parts.iter().copied().flatten().collect()))
}

/// Whether RocketMQ's tool has a command of this name.
pub(crate) fn is_stock(name: &str) -> bool {
    let mut stock = STOCK_FAMILIES
        .iter()
        .flat_map(|(_, parts)| parts.iter().copied().flatten());
    stock.any(|spec| spec.name == name)
}

pub(crate) fn all() -> impl Iterator<Item = &'static CommandSpec> {
    families().flat_map(|(_, specs)| specs)
}

pub(crate) fn verbs(noun: &Noun) -> impl Iterator<Item = (&'static str, &'static CommandSpec)> {
    noun.verbs.iter().filter_map(|verb| match verb {
        Verb::Command(spec) => Some((verb.word(), spec)),
        Verb::Stock(word, command) => Some((*word, find(command)?)),
    })
}

/// Stock commands, each with the noun and verb that do the same job but take different options.
const NOUN_VERB_EQUIVALENTS: &[(&str, &str)] = &[
    ("updateTopic", "topic alter"),
    ("updateTopicPerm", "topic alter"),
    ("deleteTopic", "topic delete"),
    ("topicRoute", "topic describe"),
    ("topicStatus", "topic describe"),
    ("sendMessage", "topic produce"),
    ("queryMsgByKey", "topic search"),
    ("updateSubGroup", "group alter"),
    ("deleteSubGroup", "group delete"),
    ("getConsumerConfig", "group describe"),
    ("consumerProgress", "group describe"),
    ("resetOffsetByTime", "group seek"),
    ("skipAccumulatedMessage", "group seek"),
    ("createUser", "user create"),
    ("updateUser", "user alter"),
    ("deleteUser", "user delete"),
    ("getUser", "user describe"),
    ("getAcl", "user describe"),
    ("createAcl", "user grant"),
    ("updateAcl", "user grant"),
    ("deleteAcl", "user revoke"),
    ("getBrokerConfig", "broker describe"),
    ("updateBrokerConfig", "broker alter"),
    ("setConsumeMode", "group mode"),
    ("electMaster", "broker elect"),
];

/// The noun and the verb that do the job of a stock command.
pub(crate) fn verb_for(flat: &str) -> Option<String> {
    // If several nouns have a verb for the command, the last noun wins.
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

pub(crate) fn find(name: &str) -> Option<&'static CommandSpec> {
    // RocketMQ's tool has had both names.
    let name = match name.eq_ignore_ascii_case("deleteAccessConfig") {
        true => "deleteAclConfig",
        false => name,
    };
    all().find(|spec| spec.name.eq_ignore_ascii_case(name))
}

pub(crate) fn similar_flat_command(name: &str) -> Option<&'static str> {
    let known = || all().map(|spec| spec.name);
    // Without a close match, suggest the shortest command that contains the typed name.
    let contains_name = |known: &&str| known.to_lowercase().contains(&name.to_lowercase());
    let shortest_containing = || {
        known()
            .filter(contains_name)
            .min_by_key(|known| known.len())
    };
    most_similar(name, known()).or_else(|| shortest_containing().filter(|_| name.len() > 2))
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
    fn every_command_in_the_stock_list_exists_under_its_name() {
        let text: serde_json::Value = serde_json::from_str(&golden("no-arguments.json")).unwrap();
        let list = text[0]["stdout"].as_str().unwrap();
        let mut count = 0;
        for line in list.lines().filter(|line| line.starts_with("   ")) {
            let (name, _about) = line.trim().split_once(' ').unwrap();
            let spec = find(name).unwrap_or_else(|| panic!("{name} is missing"));
            assert_eq!(spec.name, name);
            count += 1;
        }
        assert_eq!(count, STOCK_COMMAND_COUNT);
    }
}
