//! Finds the command that a line means. `topic create Orders` is a noun's verb, while `topic create -t Orders` spells `updateTopic`.

use clap::error::ErrorKind;

use crate::arguments::normalise;
use crate::command::CommandSpec;
use crate::command_list::{called, verbs};
use crate::commands::nouns::Noun;
use crate::failure::Failure;
use crate::parse::parse;

/// The words that other tools have for the same verb.
const SYNONYMS: &[&[&str]] = &[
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
];

/// A command, and the words after its name.
pub(crate) struct Call<'w> {
    pub(crate) spec: &'static CommandSpec,
    pub(crate) words: &'w [String],
}

impl Call<'_> {
    fn check(&self) -> Result<(), Failure> {
        let parser = self.spec.to_clap();
        let line = normalise(&parser, self.words);
        parse(parser, &line).map(drop)
    }
}

pub(crate) fn verb_of(noun: &Noun, word: &str) -> Option<&'static CommandSpec> {
    let word = word.to_ascii_lowercase();
    let synonyms = SYNONYMS.iter().find(|words| words.contains(&word.as_str()));
    let synonym =
        || verbs(noun).find(|(verb, _)| synonyms.is_some_and(|words| words.contains(verb)));
    let found = verbs(noun).find(|(verb, _)| *verb == word).or_else(synonym);
    found.map(|(_, spec)| spec)
}

pub(crate) fn resolve(line: &[String]) -> Option<Call<'_>> {
    let flat = called(line).map(|(spec, words)| Call { spec, words });
    let [first, second, words @ ..] = line else {
        return flat;
    };
    let find = |noun: &str, verb: &str| verb_of(Noun::named(noun)?, verb);
    let Some(spec) = find(first, second).or_else(|| find(second, first)) else {
        return flat;
    };
    let verb = Call { spec, words };
    let Some(flat) = flat else {
        return Some(verb);
    };
    // Scripts rely on every line that a flat command takes.
    if flat.check().is_ok() {
        return Some(flat);
    }
    let is_exact = spec.name.eq_ignore_ascii_case(&format!("{first} {second}"));
    let begins_with_name = words.first().is_some_and(|word| !word.starts_with('-'));
    let is_verb = match verb.check() {
        Ok(()) => true,
        Err(Failure::Syntax(error)) if error.kind() == ErrorKind::UnknownArgument => {
            begins_with_name
        }
        Err(_) => begins_with_name || is_exact,
    };
    Some(if is_verb { verb } else { flat })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::nouns::NOUNS;

    fn words(line: &str) -> Vec<String> {
        line.split(' ').map(str::to_owned).collect()
    }

    /// Advice has placeholders and leaves options out, so only unknown commands and options count.
    fn is_known(advice: &str) -> bool {
        let line = words(advice);
        let Some(call) = resolve(&line) else {
            let is_placeholder = |word: &String| {
                !word.chars().all(|letter| letter.is_ascii_alphabetic())
                    || *word == word.to_uppercase()
            };
            let is_noun = Noun::named(&line[0]).is_some();
            return line[0] == "help" || line.get(usize::from(is_noun)).is_none_or(is_placeholder);
        };
        !matches!(call.check(), Err(Failure::Syntax(error)) if error.kind() == ErrorKind::UnknownArgument)
    }

    #[test]
    fn each_command_that_errors_and_pages_advise_exists() {
        let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let parts = "README.md docs src broker client common filtersrv/src mqadmin namesrv proxy";
        let mut paths = Vec::from_iter(parts.split(' ').map(|part| root.join(part)));
        let (mut count, mut unknown) = (0, Vec::new());
        while let Some(path) = paths.pop() {
            if path.is_dir() {
                paths.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
            }
            let text = std::fs::read_to_string(&path).unwrap_or_default();
            for rest in text.split(concat!("`", "mqadmin ")).skip(1) {
                let advice = rest.split(['`', '\n', '|']).next().unwrap();
                count += 1;
                // One page shows what a typing mistake leads to.
                if !is_known(advice) && advice != "updateTopik" {
                    unknown.push(format!("{}: {advice}", path.display()));
                }
            }
        }
        assert!(count > 300 && unknown.is_empty(), "{count}: {unknown:#?}");
        assert!(!is_known("topic grow T") && !is_known("topic alter T --size 1"));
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
                call.check().unwrap();
            }
        }
    }

    #[test]
    fn guesses_are_understood_and_flat_commands_keep_their_lines() {
        for (typed, meant) in [
            ("topic create -t T", "updateTopic"),
            ("topic create -t T -r many", "updateTopic"),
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
        ] {
            assert_eq!(resolve(&words(typed)).unwrap().spec.name, meant, "{typed}");
        }
    }
}
