//! Resolves a command line to a command. A flat name may be typed as two words, and then looks like a noun and a verb.
//! The rest of the line decides which is meant: `topic status Orders` is the verb, while `topic status -t Orders` is
//! the flat `topicStatus`.

use std::io::IsTerminal;

use clap::Command;
use clap::error::ErrorKind;

use super::command_list::{split_command, verbs};
use crate::commands::nouns::Noun;
use crate::failure::Failure;
use crate::syntax::command::{CommandSpec, Mode, is_command_specific};
use crate::syntax::parse::parse;
use crate::syntax::rocketmq_spellings::normalise;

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
        // The shared options stay visible in two cases. Scripts written for RocketMQ expect them in the help of flat
        // commands, and `context add` (`SavesCredentials`) exists to save them.
        let is_for_script = !self.name.contains(' ') && !std::io::stdout().is_terminal();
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

    /// Whether `first_word` is the command's RocketMQ name, such as `topicList`.
    pub(crate) fn is_rocketmq_style(&self, first_word: &str) -> bool {
        let name = self.spec.name;
        name.eq_ignore_ascii_case(first_word)
            // RocketMQ's names are in camel case, except for `producer`.
            && (name.contains(char::is_uppercase) || name == "producer")
    }

    fn check_syntax(&self) -> Result<(), Failure> {
        let parser = self.parser();
        let line = normalise(&parser, self.words);
        parse(parser, &line).map(drop)
    }
}

pub(crate) fn verb_of(noun: &Noun, word: &str) -> Option<(&'static str, &'static CommandSpec)> {
    let word = word.to_ascii_lowercase();
    let synonyms = SYNONYMS.iter().find(|words| words.contains(&word.as_str()));
    let synonym =
        || verbs(noun).find(|(verb, _)| synonyms.is_some_and(|words| words.contains(verb)));
    verbs(noun).find(|(verb, _)| *verb == word).or_else(synonym)
}

/// Finds the command that `line` begins with, reading it both as a flat command and as a noun with a verb in either
/// order.
pub(crate) fn resolve(line: &[String]) -> Option<Invocation<'_>> {
    let flat = split_command(line).map(|(spec, words)| Invocation {
        spec,
        name: spec.name.to_owned(),
        words,
    });
    let [first, second, words @ ..] = line else {
        return flat;
    };
    let find = |noun: &str, verb: &str| {
        let noun = Noun::named(noun)?;
        let (verb, spec) = verb_of(noun, verb)?;
        let name = format!("{} {verb}", noun.name);
        Some(Invocation { spec, name, words })
    };
    let Some(verb) = find(first, second).or_else(|| find(second, first)) else {
        // In `groups lst`, the second word is probably a mistyped verb, not an argument of the flat command `groups`.
        // So after a noun, accept a flat command only if its name is made of both words.
        let looks_like_verb = Noun::named(first).is_some() && !second.starts_with('-');
        return flat.filter(|flat| {
            let has_two_word_name = flat.words == words;
            !looks_like_verb || has_two_word_name
        });
    };
    // `topic update` means `topic alter`, which keeps the settings that `updateTopic` would reset.
    let flat = flat.filter(|_| verb.name != "topic alter");
    // The line is ambiguous only if, read as a flat command, it gives another command or other arguments.
    let Some(flat) = flat.filter(|flat| flat.spec.name != verb.spec.name || flat.words != words)
    else {
        return Some(verb);
    };
    // The flat command wins if it accepts the line, so that old scripts still work.
    if flat.check_syntax().is_ok() {
        return Some(flat);
    }
    // The verb wins if it accepts the line. If neither does, the choice only decides whose error the user sees. A
    // positional argument, as in `topic create Orders`, suggests that the verb was meant. So does the verb's exact
    // spelling, unless the verb lacks an option that was typed.
    let is_exact = verb
        .spec
        .name
        .eq_ignore_ascii_case(&format!("{first} {second}"));
    let begins_with_positional = words.first().is_some_and(|word| !word.starts_with('-'));
    let prefers_verb = match verb.check_syntax() {
        Ok(()) => true,
        Err(Failure::Syntax(error)) if error.kind() == ErrorKind::UnknownArgument => {
            begins_with_positional
        }
        Err(_) => begins_with_positional || is_exact,
    };
    Some(if prefers_verb { verb } else { flat })
}

#[cfg(test)]
mod advice;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::nouns::NOUNS;

    fn words(line: &str) -> Vec<String> {
        line.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn every_verb_exists_and_takes_its_example() {
        for noun in NOUNS {
            assert_eq!(verbs(noun).count(), noun.verbs.len(), "{}", noun.name);
            for (_, spec) in verbs(noun).filter(|(_, spec)| spec.name.contains(' ')) {
                spec.to_clap().debug_assert();
                let line = words(spec.example);
                let call = resolve(&line).unwrap();
                assert_eq!(call.spec.name, spec.name);
                call.check_syntax().unwrap();
            }
        }
    }

    #[cfg(feature = "console")]
    #[test]
    fn the_commands_that_the_console_shows_are_valid() {
        for line in crate::console::example_lines() {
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
    fn guesses_are_understood_and_flat_commands_keep_their_lines() {
        for (typed, meant) in [
            ("topic create -t T", "topic create"),
            ("topic update -t T", "topic alter"),
            ("group create -g G", "group create"),
            ("topic describe -t T", "topicStatus"),
            ("topic status --help", "topicStatus"),
            ("group describe", "consumerProgress"),
            ("group delete -g G -c C", "deleteSubGroup"),
            ("user create -u U -p P", "createUser"),
            ("send topic hello", "send"),
            ("filter list", "filterList"),
            ("topic create --help", "topic create"),
            ("topic create -n a:1 T", "topic create"),
            ("topic create T --queus 1", "topic create"),
            ("describe topic T", "topic describe"),
            ("stream info T", "topic describe"),
            ("topics ls", "topicList"),
            ("topic pub T hello", "send"),
            ("consumer rm G", "group delete"),
            ("user update U -s disable", "user alter"),
            ("cluster info", "status"),
            ("cluster health", "clusterDiagnose"),
            ("profile create local", "context add"),
            ("dead-letters redrive G --all", "dlq replay"),
            ("topic find T -k 1", "topic search"),
            ("broker failover a", "broker elect"),
            ("quota status", "quotaStatus"),
        ] {
            assert_eq!(resolve(&words(typed)).unwrap().spec.name, meant, "{typed}");
        }
    }
}
