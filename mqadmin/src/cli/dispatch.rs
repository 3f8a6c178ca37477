//! Resolves a command line to a command: a flat one, or a noun with a verb.

use clap::Command;

use super::command_list::{find, is_stock, verbs};
use crate::cli::nouns::noun_named;
use crate::syntax::command::{CommandSpec, Mode, is_command_specific};
use crate::syntax::noun::Noun;
use minimq_ops::process::{self, Stream};

/// Groups of words that select the same verb, including the words that other tools use.
pub(crate) const SYNONYMS: &[&[&str]] = &[
    &["list", "ls"],
    &[
        "describe", "info", "show", "get", "status", "lag", "current",
    ],
    &["create", "add", "new", "save", "deploy"],
    &["alter", "edit", "update", "set", "alter-config"],
    &["delete", "rm", "remove", "del"],
    &["produce", "send", "pub", "publish"],
    &["consume", "read", "view"],
    &["tail", "sub", "subscribe"],
    &["seek", "reset", "reset-offsets"],
    &["health", "check"],
    &["use", "select", "switch"],
    &["unset", "unselect", "clear"],
    &["search", "find", "query", "grep"],
    &["pause", "suspend"],
    &["resume", "unpause"],
    &["replay", "redrive", "retry", "resend"],
    &["elect", "promote", "failover"],
    &["grant", "allow"],
    &["recall", "cancel"],
];

pub(crate) struct Invocation<'w> {
    pub(crate) spec: &'static CommandSpec,
    /// The command's name in help and errors: the noun and the verb, if those were typed.
    pub(crate) name: String,
    /// The words after the command's name.
    pub(crate) words: &'w [String],
}

impl Invocation<'_> {
    /// The parser's help normally hides the options that all commands share.
    pub(crate) fn parser(&self) -> Command {
        let parser = self.spec.to_clap_as(&self.name);
        // The shared options stay visible in two cases. Scripts written for RocketMQ expect them in the help of stock
        // commands, and `context add` (`SavesCredentials`) exists to save them.
        let is_for_script = self.is_stock() && !process::is_terminal(Stream::Output);
        if is_for_script || self.spec.run.mode() == Mode::SavesCredentials {
            return parser;
        }
        let example = parser.get_after_help().cloned().unwrap_or_default();
        parser
            .mut_args(|arg| {
                if is_command_specific(&arg) {
                    arg
                } else {
                    arg.hide(true)
                }
            })
            .after_help(format!(
                "{example}\n\n'mqadmin help options' lists the options of every command."
            ))
    }

    /// Whether the command was typed by its name in RocketMQ's tool, such as `topicList`.
    pub(crate) fn is_stock(&self) -> bool {
        is_stock(&self.name)
    }

    #[cfg(test)]
    fn check_syntax(&self) -> Result<(), minimq_ops::failure::Failure> {
        let parser = self.parser();
        let line = crate::syntax::rocketmq_spellings::normalise(&parser, self.words);
        crate::syntax::parse::parse(parser, &line).map(drop)
    }
}

pub(crate) fn verb_of(noun: &Noun, word: &str) -> Option<(&'static str, &'static CommandSpec)> {
    let word = word.to_ascii_lowercase();
    let synonyms = SYNONYMS.iter().find(|words| words.contains(&word.as_str()));
    let synonym =
        || verbs(noun).find(|(verb, _)| synonyms.is_some_and(|words| words.contains(verb)));
    verbs(noun).find(|(verb, _)| *verb == word).or_else(synonym)
}

/// Finds the command that `line` begins with. A noun and its verb may come in either order.
pub(crate) fn resolve(line: &[String]) -> Option<Invocation<'_>> {
    let (first, words) = line.split_first()?;
    if let Some(spec) = find(first) {
        let name = spec.name.to_owned();
        return Some(Invocation { spec, name, words });
    }
    let (second, words) = words.split_first()?;
    let as_verb = |noun: &str, verb: &str| {
        let noun = noun_named(noun)?;
        let (verb, spec) = verb_of(noun, verb)?;
        let name = format!("{} {verb}", noun.name);
        Some(Invocation { spec, name, words })
    };
    as_verb(first, second).or_else(|| as_verb(second, first))
}

#[cfg(test)]
mod advice;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::nouns::NOUNS;

    fn words(line: &str) -> Vec<String> {
        line.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn every_verb_exists_and_takes_its_example() {
        for noun in NOUNS {
            assert_eq!(verbs(noun).count(), noun.verbs.len(), "{}", noun.name);
            for (_, spec) in verbs(noun).filter(|(_, spec)| spec.name.contains(' ')) {
                spec.to_clap().debug_assert();
                for example in spec.example.split("\n  mqadmin ") {
                    // A shell removes the quotes around an expression.
                    let line = words(&example.replace(" > ", ">").replace('"', ""));
                    let call = resolve(&line).unwrap();
                    assert_eq!(call.spec.name, spec.name);
                    call.check_syntax().unwrap();
                }
            }
        }
    }

    #[cfg(feature = "console")]
    #[test]
    fn the_commands_that_the_console_shows_are_valid() {
        for line in minimq_console::example_lines() {
            let call = resolve(&line).unwrap();
            assert!(call.check_syntax().is_ok(), "{line:?}");
            assert_eq!(
                crate::cli::command_list::verb_for(&call.name),
                None,
                "{line:?}"
            );
        }
    }

    #[test]
    fn the_words_of_other_tools_are_understood() {
        for (typed, meant) in [
            ("topic create T", "topic create"),
            ("topic update T", "topic alter"),
            ("topic status --help", "topic describe"),
            ("send topic hello", "topic produce"),
            ("describe topic T", "topic describe"),
            ("stream info T", "topic describe"),
            ("topics ls", "topicList"),
            ("topic pub T hello", "topic produce"),
            ("consumer rm G", "group delete"),
            ("user update U -s disable", "user alter"),
            ("cluster info", "cluster describe"),
            ("profile create local", "context add"),
            ("dead-letters redrive G --all", "dlq replay"),
            ("topic find T -k 1", "topic search"),
            ("broker failover a", "broker elect"),
            ("quota ls", "quota list"),
        ] {
            assert_eq!(resolve(&words(typed)).unwrap().spec.name, meant, "{typed}");
        }
    }
}
