//! Commands of the form `NOUN VERB NAME`, such as `topic create Orders`.

mod archive;
mod broker;
mod broker_keys;
mod cluster;
pub(crate) mod cluster_catalog;
mod cluster_clients;
mod cluster_fence;
pub(crate) mod context;
mod differences;
mod dlq;
mod filter;
mod group;
mod group_delete;
mod group_queues;
mod quota;
mod rights;
mod scaling;
mod search;
mod settings;
mod standby;
mod timer;
mod topic;
mod transaction;
mod user;

use clap::{Arg, Args};
use serde_json::Value;

use crate::output::report::Report;
use crate::syntax::command::CommandSpec;

pub(crate) const NOUNS: &[Noun] = &[
    topic::NOUN,
    group::NOUN,
    dlq::NOUN,
    timer::NOUN,
    transaction::NOUN,
    filter::NOUN,
    user::NOUN,
    quota::NOUN,
    broker::NOUN,
    cluster::NOUN,
    archive::NOUN,
    standby::NOUN,
    context::NOUN,
];

pub(crate) struct Noun {
    pub(crate) name: &'static str,
    /// Other accepted names: the plural, and what other message queue tools call this noun.
    synonyms: &'static [&'static str],
    pub(crate) verbs: &'static [Verb],
}

pub(crate) enum Verb {
    /// A command whose name is the noun and the verb.
    Command(CommandSpec),
    /// A verb, and the stock command whose function and options it shares.
    Stock(&'static str, &'static str),
}

impl Noun {
    pub(crate) fn named(word: &str) -> Option<&'static Self> {
        let word = word.to_ascii_lowercase();
        NOUNS
            .iter()
            .find(|noun| noun.names().any(|name| name == word))
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &'static str> + use<> {
        std::iter::once(self.name).chain(self.synonyms.iter().copied())
    }

    pub(crate) fn owns(&self, spec: &CommandSpec) -> bool {
        spec.name.split(' ').next() == Some(self.name)
    }
}

impl Verb {
    pub(crate) fn word(&self) -> &'static str {
        match self {
            Self::Command(spec) => spec.name.rsplit(' ').next().unwrap_or_default(),
            Self::Stock(word, _) => word,
        }
    }
}

fn positional(option: Arg) -> Arg {
    option.short(None).long(None)
}

// The options `A` of a flat command, with the group given as a positional argument.
#[derive(Args)]
#[command(mut_arg("group", positional))]
struct WithPositionalGroup<A: Args> {
    #[command(flatten)]
    flat: A,
}

fn optional_cluster(option: Arg) -> Arg {
    option.help("The cluster; needed only if there are several")
}

/// Assembles the output of a `describe` verb: the summary first, and the settings last.
fn describe_report(
    json: Value,
    summary: String,
    settings: Report,
    mut sections: Vec<(&str, Report)>,
) -> Report {
    sections.push(("settings", settings));
    sections.into_iter().fold(
        Report::new(json).line(summary),
        |report, (name, section)| report.section(name, section),
    )
}
