//! Commands of the form `NOUN VERB NAME`, such as `topic create Orders`.

use clap::{Arg, Args};
use minimq_ops::output::report::Report;
use serde_json::Value;

use crate::syntax::command::CommandSpec;

pub(crate) struct Noun {
    pub(crate) name: &'static str,
    /// Other accepted names: the plural, and what other message queue tools call this noun.
    pub(crate) synonyms: &'static [&'static str],
    pub(crate) verbs: &'static [Verb],
}

pub(crate) enum Verb {
    /// A command whose name is the noun and the verb.
    Command(CommandSpec),
    /// A verb, and the stock command whose function and options it shares.
    Stock(&'static str, &'static str),
}

impl Noun {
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

pub(crate) fn positional(option: Arg) -> Arg {
    option.short(None).long(None)
}

// The options `A` of a flat command, with the group given as a positional argument.
#[derive(Args)]
#[command(mut_arg("group", positional))]
pub(crate) struct WithPositionalGroup<A: Args> {
    #[command(flatten)]
    pub(crate) flat: A,
}

pub(crate) fn optional_cluster(option: Arg) -> Arg {
    option.help("The cluster; needed only if there are several")
}

/// Assembles the output of a `describe` verb: the summary first, and the settings last.
pub(crate) fn describe_report(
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
