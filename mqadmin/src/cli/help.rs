//! The help texts that list `mqadmin`'s commands, and "did you mean" suggestions for unknown commands and options.

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Args, Command};
use minimq_common::similar::most_similar;
use minimq_ops::failure::Failure;
use minimq_ops::options::common_args::CommonArgs;
use minimq_ops::process::{self, Stream};

use super::command_list::{families, similar_flat_command, verb_for, verbs};
use super::dispatch::{SYNONYMS, verb_of};
use crate::cli::nouns::{NOUNS, noun_named};
use crate::syntax::noun::{Noun, Verb};

// The generated command reference describes a build with all commands.
#[cfg(all(test, feature = "console"))]
mod reference;

const VERBS_PER_LINE: usize = 11;

enum Suggestion {
    /// Suggested if the noun that was typed has this verb.
    Verb(&'static str),
    /// Suggested whatever noun was typed.
    Command(&'static str),
}

/// Each suggestion, with the typed words that trigger it. Unlike `SYNONYMS`, these words are too ambiguous to run a
/// command.
const RELATED: &[(Suggestion, &[&str])] = &[
    (
        Suggestion::Verb("list"),
        &["describe", "show", "get", "info", "count"],
    ),
    (
        Suggestion::Verb("describe"),
        &[
            "offsets",
            "members",
            "config",
            "stats",
            "rights",
            "permissions",
            "policies",
            "size",
        ],
    ),
    (Suggestion::Verb("set"), &["create", "add"]),
    (
        Suggestion::Verb("alter"),
        &[
            "config", "change", "modify", "passwd", "password", "disable", "enable",
        ],
    ),
    (Suggestion::Verb("delete"), &["drop", "destroy"]),
    (Suggestion::Verb("unset"), &["delete", "rm", "remove"]),
    (
        Suggestion::Verb("discard"),
        &["delete", "rm", "remove", "drop", "purge", "clear"],
    ),
    (Suggestion::Verb("purge"), &["clear", "truncate", "empty"]),
    (
        Suggestion::Verb("resize"),
        &["scale", "grow", "shrink", "add-partitions"],
    ),
    (
        Suggestion::Verb("consume"),
        &["peek", "cat", "print", "messages"],
    ),
    (
        Suggestion::Verb("show"),
        &["peek", "read", "view", "consume", "search"],
    ),
    (Suggestion::Verb("seek"), &["replay", "rewind"]),
    (Suggestion::Verb("pause"), &["stop", "disable"]),
    (Suggestion::Verb("resume"), &["start", "enable"]),
    (Suggestion::Verb("grant"), &["deny", "acl", "permit"]),
    (Suggestion::Verb("health"), &["doctor", "diagnose"]),
    (
        Suggestion::Command("topic search --id"),
        &["why", "explain"],
    ),
    (
        Suggestion::Command("topic produce --count"),
        &["bench", "benchmark", "perf"],
    ),
    (Suggestion::Command("quota set"), &["limit", "throttle"]),
    (
        Suggestion::Command("broker elect"),
        &["elect", "failover", "move-master", "switch-master"],
    ),
];

/// Options that users often guess for a noun's verbs, and what to type instead.
struct OptionTip {
    noun: &'static str,
    guesses: &'static [&'static str],
    instead: &'static str,
}

const OPTION_TIPS: &[OptionTip] = &[
    OptionTip {
        noun: "topic",
        guesses: &["--retention", "--ttl", "--max-age"],
        instead: "a topic gets its retention as in `mqadmin topic alter Orders --retention 30d`",
    },
    OptionTip {
        noun: "topic",
        guesses: &["-t", "--topic"],
        instead: "the name follows the verb, as in `mqadmin topic create Orders`",
    },
    OptionTip {
        noun: "group",
        guesses: &["-g", "--groupName"],
        instead: "the name follows the verb, as in `mqadmin group create billing`",
    },
    OptionTip {
        noun: "cluster",
        guesses: &["--retention"],
        instead: "retention is a setting, as in `mqadmin cluster alter --set fileReservedTime=7d`",
    },
    OptionTip {
        noun: "quota",
        guesses: &["--user", "--topic", "--group"],
        instead: "the kind and the name follow the verb, as in `mqadmin quota set user shop send.rate=1000`",
    },
];

/// The top-level help. It fits a terminal of 80 columns and 24 lines.
pub(crate) fn overview() -> String {
    let nouns = String::from_iter(NOUNS.iter().map(|noun| {
        let verbs = Vec::from_iter(noun.verbs.iter().map(Verb::word));
        // Spread the verbs evenly over as few lines as possible.
        let per_line = verbs.len().div_ceil(verbs.len().div_ceil(VERBS_PER_LINE));
        let lines = Vec::from_iter(verbs.chunks(per_line).map(|line| line.join(" ")));
        format!("  {:<11} {}\n", noun.name, lines.join("\n              "))
    }));
    format!(
        "usage: mqadmin NOUN VERB [NAME] [-n HOST:PORT | --context NAME] [--json]

{nouns}  top, console           Watch the cluster, here or in a browser
  export, diff, apply    Keep its topics, groups and users in a YAML file
  backup, restore        Copy a broker's data, and bring it back

Example: mqadmin topic create Orders --queues 4 --retention 30d
'mqadmin NOUN' explains the verbs, and 'mqadmin NOUN VERB --help' the options.
'mqadmin help' lists all other commands, 'mqadmin help options' shared options.
"
    )
}

pub(crate) fn common_options() -> String {
    let parser = CommonArgs::augment_args(Command::new("mqadmin"));
    parser
        .disable_help_flag(true)
        .help_template("{all-args}")
        .render_help()
        .to_string()
}

pub(crate) fn noun_help(noun: &Noun) -> String {
    let name = noun.name;
    let verbs =
        String::from_iter(verbs(noun).map(|(verb, spec)| format!("  {verb:<9} {}\n", spec.about)));
    format!(
        "usage: mqadmin {name} VERB\n\n{verbs}\nSee 'mqadmin {name} VERB --help' for the options and an example.\n"
    )
}

pub(crate) fn flat_commands() -> String {
    let mut text = "The most commonly used mqadmin commands are:\n".to_owned();
    for (family, specs) in families() {
        text.push_str(&format!("\n {family}\n"));
        for spec in specs {
            text.push_str(&format!("   {:<24} {}\n", spec.name, spec.about));
        }
    }
    text + "\nSee 'mqadmin help <command>' for more information on a specific command.\n"
}

pub(crate) fn unknown_command_lines(words: &[String]) -> Vec<String> {
    let first_word = words.first().map_or("", String::as_str);
    let did_you_mean = |suggestion: Option<String>| {
        suggestion
            .map(|suggestion| format!(" Did you mean {suggestion}?"))
            .unwrap_or_default()
    };
    let second_word = words
        .get(1)
        .filter(|word| !word.starts_with('-'))
        .map(|word| word.to_ascii_lowercase());
    if let (Some(noun), None) = (noun_named(first_word), &second_word) {
        let mut lines = vec![format!("`mqadmin {}` needs a verb.", noun.name)];
        lines.extend(noun_help(noun).lines().map(str::to_owned));
        return lines;
    }
    if let (Some(noun), Some(word)) = (noun_named(first_word), &second_word) {
        let suggestion = suggest_verb(noun, word)
            .or_else(|| first_command_with_verb(word).filter(|_| count_nouns_with(word) == 1))
            .or_else(|| similar_flat_command(&format!("{}{word}", noun.name)).map(preferred_name));
        let suggestion = did_you_mean(suggestion);
        let mut lines = vec![no_such_command(&format!("{first_word} {word}")) + &suggestion];
        lines.extend(noun_help(noun).lines().map(str::to_owned));
        return lines;
    }
    let first_as_misspelt_noun = || {
        let noun = noun_named(closest_spelling(
            first_word,
            NOUNS.iter().flat_map(Noun::names).collect(),
        )?)?;
        let with_verb = second_word
            .as_ref()
            .and_then(|word| suggest_verb(noun, word));
        Some(with_verb.unwrap_or_else(|| noun.name.to_owned()))
    };
    let second_as_verb = || {
        second_word
            .as_ref()
            .filter(|word| count_nouns_with(word) == 1)
            .and_then(|word| first_command_with_verb(word))
    };
    let first_as_inexact_verb = || NOUNS.iter().find_map(|noun| suggest_verb(noun, first_word));
    let by_meaning = match first_word {
        // Both are synonyms of each noun's `describe`, but alone they ask about the whole cluster.
        "status" => Some("cluster describe"),
        "lag" => Some("group list"),
        // Its nearest spelling is `sendMessage`, which would store a message instead of looking for one.
        "findMessage" | "findMessages" => Some("topic search"),
        _ => None,
    };
    let suggestion = by_meaning
        .map(str::to_owned)
        .or_else(|| first_command_with_verb(first_word))
        .or_else(|| verb_in_one_word(first_word))
        .or_else(first_as_misspelt_noun)
        .or_else(second_as_verb)
        .or_else(|| {
            similar_flat_command(first_word).map(|flat| {
                if looks_like_flat_command(first_word) {
                    flat.to_owned()
                } else {
                    preferred_name(flat)
                }
            })
        })
        .or_else(first_as_inexact_verb);
    vec![
        no_such_command(first_word) + &did_you_mean(suggestion),
        "  try: mqadmin --help".to_owned(),
    ]
}

/// If standard error is not a terminal, uses the sentence of RocketMQ's `mqadmin`, which scripts expect.
fn no_such_command(typed: &str) -> String {
    if process::is_terminal(Stream::Error) {
        format!("Unknown command \"{typed}\".")
    } else {
        format!("The sub command {typed} not exist.")
    }
}

/// Replaces clap's tips for an unknown option, if `OPTION_TIPS` has that option.
pub(crate) fn with_tip(command: &str, mut failure: Failure) -> Failure {
    if let Failure::Syntax(error) = &mut failure
        && error.kind() == ErrorKind::UnknownArgument
        && let Some(ContextValue::String(typed)) = error.get(ContextKind::InvalidArg)
        && let Some(tip) = OPTION_TIPS.iter().find(|tip| {
            command.split(' ').next() == Some(tip.noun) && tip.guesses.contains(&typed.as_str())
        })
    {
        error.remove(ContextKind::SuggestedArg);
        let tips = ContextValue::StyledStrs(vec![tip.instead.into()]);
        error.insert(ContextKind::Suggested, tips);
    }
    failure
}

/// Someone who types `topicRout` wants `topicRoute`, not a noun and a verb.
fn looks_like_flat_command(typed: &str) -> bool {
    typed.contains(char::is_uppercase)
}

/// The noun and verb for a flat command, or its flat name if it has no verb.
fn preferred_name(flat: &str) -> String {
    verb_for(flat).unwrap_or_else(|| flat.to_owned())
}

/// The command that is nearest to `word`, an unknown verb of `noun`, in meaning or in spelling.
fn suggest_verb(noun: &Noun, word: &str) -> Option<String> {
    let synonyms = SYNONYMS.iter().copied().flatten().copied();
    let known = noun
        .verbs
        .iter()
        .map(Verb::word)
        .chain(synonyms.filter(|synonym| verb_of(noun, synonym).is_some()));
    related_verb(noun, word).or_else(|| {
        let (verb, _) = verb_of(noun, closest_spelling(word, known.collect())?)?;
        Some(format!("{} {verb}", noun.name))
    })
}

fn related_verb(noun: &Noun, word: &str) -> Option<String> {
    RELATED
        .iter()
        .filter(|(_, guesses)| guesses.contains(&word))
        .find_map(|(suggestion, _)| match *suggestion {
            Suggestion::Verb(verb) => noun
                .verbs
                .iter()
                .map(Verb::word)
                .any(|candidate| candidate == verb)
                .then(|| format!("{} {verb}", noun.name)),
            Suggestion::Command(command) => Some(command.to_owned()),
        })
}

fn closest_spelling(word: &str, known: Vec<&'static str>) -> Option<&'static str> {
    let sorted_letters = |word: &str| {
        let mut letters = Vec::from_iter(word.chars());
        letters.sort_unstable();
        letters
    };
    // Prefer a word with the same letters in another order. `most_similar` counts a swap as two mistakes, which is too
    // many in a short word.
    let swapped = known
        .iter()
        .copied()
        .find(|known| sorted_letters(known) == sorted_letters(word));
    swapped.or_else(|| most_similar(word, known))
}

fn count_nouns_with(verb: &str) -> usize {
    NOUNS
        .iter()
        .filter(|noun| verb_of(noun, verb).is_some())
        .count()
}

fn first_command_with_verb(verb: &str) -> Option<String> {
    NOUNS
        .iter()
        .find_map(|noun| Some(format!("{} {}", noun.name, verb_of(noun, verb)?.0)))
}

/// The noun and verb that a word such as `createTopic` or `deadLetterReplay` consists of.
fn verb_in_one_word(typed: &str) -> Option<String> {
    let typed = typed.to_ascii_lowercase();
    NOUNS.iter().find_map(|noun| {
        noun.names().find_map(|name| {
            let verb = typed
                .strip_prefix(name)
                .or_else(|| typed.strip_suffix(name))?;
            let exact = verb_of(noun, verb).map(|(verb, _)| format!("{} {verb}", noun.name));
            exact.or_else(|| related_verb(noun, verb))
        })
    })
}
