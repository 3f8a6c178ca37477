//! Rewrites a command line before clap parses it, so that the syntax of RocketMQ's own `mqadmin` is accepted:
//! `-topic X` becomes `--topic X`. An unquoted date and time are joined into one value. Other values, and all words
//! after `--`, stay as they were typed.

use clap::{Arg, Command};
use jiff::civil;
use minimq_ops::options::times;
use minimq_ops::options::times::Moment;

use super::command::{has_type, is_command_specific, takes_value};

/// Rewrites `words`, the arguments after the command's name. Returns the argument list for clap, starting with that
/// name.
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
            .unwrap_or_else(|| with_double_dash(command, word));
        let option = trailing_option(command, &word);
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

/// Some short options mean one thing in RocketMQ 5 and another in this tool. Their value shows which is meant. Returns
/// the long option that replaces `word`, or `None` to leave `word` to clap.
fn disambiguate_short_option(command: &Command, word: &str, next: Option<&str>) -> Option<String> {
    let (short_option, attached) = word.split_at_checked(2)?;
    let attached = attached.trim_start_matches('=');
    let value = if attached.is_empty() { next? } else { attached };
    let long = match (command.get_name(), short_option, value) {
        ("updateSubGroup" | "resetOffsetByTime", "-o", "json" | "text") => "--output",
        // Here `-c` is the flag `--cplus`.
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

/// The last option in `word`, which may be a long option or a group of short ones. `None` if the word is not a known
/// option or ends with a value, as `-tOrders` does.
fn trailing_option<'c>(command: &'c Command, word: &str) -> Option<&'c Arg> {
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

/// Converts `-topic` to `--topic`. Of the options that all commands share, only `-namesrvAddr` is converted. Any other
/// word is returned unchanged.
fn with_double_dash(command: &Command, word: &str) -> String {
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

/// Whether two words form one timestamp. Without joining them, `-s 2026-12-23 13:00` would mean midnight, followed by
/// an unknown word.
fn are_date_and_time(date: &str, time: &str) -> bool {
    let is_day = date.parse::<civil::Date>().is_ok() || times::days_from_today(date).is_some();
    is_day && time.contains(':') && time.parse::<civil::Time>().is_ok()
}
