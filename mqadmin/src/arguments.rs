//! Accepts what the stock tool accepts: converts `-topic X` to `--topic X`, and finds commands in any case. A date
//! and a time without quotes become one value.

use jiff::civil;

use crate::command::{CommandSpec, Kind, Opt, find};
use crate::when;

/// Converts the arguments after the program's name. Also returns the command, if there is one.
pub(crate) fn normalise(arguments: &[String]) -> (Vec<String>, Option<&'static CommandSpec>) {
    let Some((spec, rest)) = called(arguments) else {
        return (arguments.to_vec(), None);
    };
    let mut out = vec![spec.name.to_owned()];
    for word in rest {
        match out.as_mut_slice() {
            [.., option, date] if takes_time(option, spec) && are_date_and_time(date, word) => {
                *date = format!("{date} {word}");
            }
            // The stock tool passes over this word, and scripts for it often have it.
            [.., option]
                if word == "true"
                    && typed(option, spec).is_some_and(|option| option.kind == Kind::Flag)
                    && spec.name != "send" => {}
            [.., option] if means_output(&format!("{option}{word}"), spec) && option == "-o" => {
                *option = format!("--output={word}");
            }
            _ if means_output(word, spec) => {
                out.push(format!("--output={}", word[2..].trim_start_matches('=')))
            }
            _ => out.push(long_option(word, spec)),
        }
    }
    (out, Some(spec))
}

/// The command at the start of these words, and the remaining words. `create topic` and `topic create` mean
/// createTopic.
pub(crate) fn called(words: &[String]) -> Option<(&'static CommandSpec, &[String])> {
    let (first, rest) = words.split_first()?;
    if let Some(spec) = find(first) {
        return Some((spec, rest));
    }
    let (second, rest) = rest.split_first()?;
    let spec = find(&format!("{first}{second}")).or_else(|| find(&format!("{second}{first}")))?;
    Some((spec, rest))
}

/// `updateSubGroup` takes `-o json` as most commands do, and `-o true` as the tool of RocketMQ 5 does.
fn means_output(word: &str, spec: &CommandSpec) -> bool {
    spec.name == "updateSubGroup" && ["-ojson", "-o=json", "-otext", "-o=text"].contains(&word)
}

fn takes_time(word: &str, spec: &CommandSpec) -> bool {
    let times = [
        "timestamp",
        "beginTimestamp",
        "endTimestamp",
        "begin",
        "end",
        "at",
        "until",
    ];
    typed(word, spec).is_some_and(|option| times.contains(&option.long))
}

/// The option that a word names.
fn typed(word: &str, spec: &CommandSpec) -> Option<&'static Opt> {
    spec.options
        .iter()
        .find(|option| match word.strip_prefix("--") {
            Some(long) => long == option.long,
            None => *word == format!("-{}", option.short),
        })
}

/// Otherwise `-s 2026-12-23 13:00` would mean midnight, followed by an unknown word.
fn are_date_and_time(date: &str, time: &str) -> bool {
    let is_day = date.parse::<civil::Date>().is_ok() || when::days_from_today(date).is_some();
    is_day && time.contains(':') && time.parse::<civil::Time>().is_ok()
}

/// Converts `-topic` to `--topic`: a long name after a single dash, unless it is a group of one-letter options.
fn long_option(word: &str, spec: &CommandSpec) -> String {
    let Some(name) = word
        .strip_prefix('-')
        .filter(|name| !name.starts_with('-') && name.len() > 1)
    else {
        return word.to_owned();
    };
    let bare = name.split('=').next().unwrap_or(name);
    let known = spec.options.iter().any(|option| option.long == bare);
    if known || bare == "namesrvAddr" {
        format!("-{word}")
    } else {
        word.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn normal(words: &[&str]) -> Vec<String> {
        normalise(&words.iter().map(|w| (*w).to_owned()).collect::<Vec<_>>()).0
    }

    #[test]
    fn case_and_single_dashes_are_accepted() {
        assert_eq!(
            normal(&["TOPICROUTE", "-topic", "T", "-n", "a:1"]),
            ["topicRoute", "--topic", "T", "-n", "a:1"]
        );
        assert_eq!(
            normal(&["topicRoute", "-tT", "-topic=T"]),
            ["topicRoute", "-tT", "--topic=T"]
        );
        assert_eq!(normal(&["nonsense", "-topic"]), ["nonsense", "-topic"]);
    }

    #[test]
    fn commands_are_found_by_the_names_that_people_type() {
        for (typed, meant) in [
            ("createTopic -t T", "updateTopic"),
            ("create topic -t T", "updateTopic"),
            ("topic create -t T", "updateTopic"),
            ("list topics -t T", "topicList"),
            ("topics -t T", "topicList"),
            ("groups -t T", "groupList"),
            ("lag -t T", "consumerProgress"),
            ("consumer lag -t T", "consumerProgress"),
        ] {
            let typed: Vec<&str> = typed.split(' ').collect();
            assert_eq!(normal(&typed), [meant, "-t", "T"], "{typed:?}");
        }
    }

    #[test]
    fn a_date_and_a_time_without_quotes_are_one_value() {
        assert_eq!(
            normal(&["resetOffsetByTime", "-s", "2026-12-23", "13:00", "-g", "G"]),
            ["resetOffsetByTime", "-s", "2026-12-23 13:00", "-g", "G"]
        );
        let others = ["sendMessage", "-p", "2026-12-23", "13:00"];
        assert_eq!(normal(&others), others);
    }
}
