//! Rewrites a command line before clap parses it, so that the syntax of RocketMQ's own `mqadmin` is accepted:
//! `-topic X` becomes `--topic X`. An unquoted date and time are joined into one value. Other values, and all words
//! after `--`, stay as they were typed.

use clap::{Arg, Command};
use jiff::civil;

use super::command::{has_type, is_command_specific, takes_value};
use crate::options::times::{self, Moment};

/// Converts the words after the command's name to a whole line for its parser.
pub(crate) fn normalise(command: &Command, words: &[String]) -> Vec<String> {
    let mut line = vec![command.get_name().to_owned()];
    let mut words = words.iter().peekable();
    while let Some(word) = words.next() {
        if word == "--" {
            line.push(word.clone());
            line.extend(words.cloned());
            break;
        }
        let word = disambiguate_short_option(command, word, words.peek().map(|next| next.as_str()))
            .unwrap_or_else(|| long_option(command, word));
        let option = last_option(command, &word);
        line.push(word);
        match option {
            Some(option) if takes_value(option) => {
                let Some(value) = words.next() else { break };
                let time = words
                    .next_if(|time| has_type::<Moment>(option) && are_date_and_time(value, time));
                line.push(time.map_or_else(|| value.clone(), |time| format!("{value} {time}")));
            }
            // RocketMQ's `mqadmin` ignores a `true` after a flag, and scripts written for it often have one.
            Some(flag) if is_command_specific(flag) => _ = words.next_if(|next| *next == "true"),
            _ => {}
        }
    }
    line
}

/// Some short options mean something else in RocketMQ 5 than they do here. Returns the long option to use instead of
/// `word` if the value shows that the other meaning is intended.
fn disambiguate_short_option(command: &Command, word: &str, next: Option<&str>) -> Option<String> {
    let (letter, attached) = word.split_at_checked(2)?;
    let attached = attached.trim_start_matches('=');
    let value = if attached.is_empty() { next? } else { attached };
    let long = match (command.get_name(), letter, value) {
        ("updateSubGroup" | "resetOffsetByTime", "-o", "json" | "text") => "--output",
        ("resetOffsetByTime", "-c", "true" | "false") => return None,
        ("resetOffsetByTime", "-c", _) if attached.is_empty() && !value.starts_with('-') => {
            "--cluster"
        }
        _ => return None,
    };
    Some(match attached {
        "" => long.to_owned(),
        value => format!("{long}={value}"),
    })
}

pub(crate) fn find_long_option<'c>(command: &'c Command, name: &str) -> Option<&'c Arg> {
    command.get_arguments().find(|arg| {
        arg.get_long() == Some(name) || arg.get_all_aliases().unwrap_or_default().contains(&name)
    })
}

/// The option with which a word ends. `None` if it ends with a value, as `-tOrders` does.
fn last_option<'c>(command: &'c Command, word: &str) -> Option<&'c Arg> {
    if let Some(long) = word.strip_prefix("--") {
        return find_long_option(command, long);
    }
    let mut last = None;
    for letter in word.strip_prefix('-')?.chars() {
        if last.is_some_and(takes_value) {
            return None;
        }
        last = Some(command.get_arguments().find(|arg| {
            arg.get_short() == Some(letter)
                || arg
                    .get_all_short_aliases()
                    .unwrap_or_default()
                    .contains(&letter)
        })?);
    }
    last
}

/// Converts `-topic` to `--topic`: a long name after a single dash, unless it is a group of one-letter options.
fn long_option(command: &Command, word: &str) -> String {
    let name = word
        .strip_prefix('-')
        .and_then(|rest| rest.split('=').next());
    match name.and_then(|name| find_long_option(command, name)) {
        Some(option) if is_command_specific(option) || name == Some("namesrvAddr") => {
            format!("-{word}")
        }
        _ => word.to_owned(),
    }
}

/// Whether two words form one timestamp. Unless they are joined, `-s 2026-12-23 13:00` means midnight, followed by an
/// unknown word.
fn are_date_and_time(date: &str, time: &str) -> bool {
    let is_day = date.parse::<civil::Date>().is_ok() || times::days_from_today(date).is_some();
    is_day && time.contains(':') && time.parse::<civil::Time>().is_ok()
}
