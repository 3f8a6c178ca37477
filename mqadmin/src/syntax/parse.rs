//! Parses a command line, and refuses what would have no effect in any command: words that belong to no option, empty values, and
//! options that exclude each other.

use std::error::Error as _;

use clap::builder::ValueParser;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgMatches, Command};

use super::command::{STRAY_WORDS, has_type, is_command_specific, name_of, takes_value};
use super::rocketmq_spellings::find_long_option;
use crate::failure::Failure;
use crate::options::values::{FreeText, OrEmpty, WrongValue};

pub(crate) fn parse(mut command: Command, words: &[String]) -> Result<ArgMatches, Failure> {
    // Parse twice. The first pass reads all values as texts, so that a missing value is not reported as a wrong one.
    // The second uses the real types.
    let untyped = command.clone().mut_args(|arg| {
        if is_command_specific(&arg) && takes_value(&arg) {
            arg.value_parser(ValueParser::string())
        } else {
            arg
        }
    });
    command.build();
    let texts = untyped
        .try_get_matches_from(words)
        .map_err(|error| reworded(&command, error))?;
    check_stray_words(&command, &texts)?;
    for arg in command.get_arguments() {
        if is_command_specific(arg) && takes_value(arg) && !has_type::<FreeText>(arg) {
            check_values(&command, arg, &texts)?;
        }
    }
    let matches = command.try_get_matches_from_mut(words);
    matches.map_err(|error| reworded(&command, error))
}

fn check_stray_words(command: &Command, texts: &ArgMatches) -> Result<(), Failure> {
    let Ok(Some(word)) = texts.try_get_one::<String>(STRAY_WORDS) else {
        return Ok(());
    };
    // Do not print the word if it may be the rest of a secret with a blank in it.
    let word = if has_option(command, "password") || has_option(command, "secretKey") {
        "a word".to_owned()
    } else {
        format!("{word:?}")
    };
    Err(Failure::Usage(format!(
        "{word} belongs to no option: put its option before it, or quotes around a value with blanks"
    )))
}

fn check_values(command: &Command, arg: &Arg, texts: &ArgMatches) -> Result<(), Failure> {
    let name = as_typed(arg);
    for value in texts
        .get_many::<String>(arg.get_id().as_str())
        .unwrap_or_default()
    {
        if value.trim().is_empty() && !has_type::<OrEmpty>(arg) {
            return Err(Failure::Usage(format!("{name} must not be empty")));
        }
        // Refuse a value that names an option. Values may begin with a dash, so `-k --dry-run` would otherwise be a
        // real run with the key "--dry-run".
        if value
            .strip_prefix("--")
            .is_some_and(|long| has_option(command, long))
        {
            return Err(Failure::Usage(format!(
                "{name} needs a value before {value}"
            )));
        }
    }
    Ok(())
}

fn has_option(command: &Command, long: &str) -> bool {
    find_long_option(command, long).is_some()
}

fn as_typed(arg: &Arg) -> String {
    let dashes = if arg.is_positional() { "" } else { "--" };
    format!("{dashes}{}", name_of(arg))
}

/// Converts clap's errors about wrong values and conflicts to the form of a command's own usage errors.
fn reworded(command: &Command, error: clap::Error) -> Failure {
    let named = Vec::from_iter(
        command
            .get_arguments()
            .filter(|arg| is_named_in_error(arg, &error)),
    );
    let failure = match (error.kind(), error.source()) {
        (ErrorKind::ValueValidation, Some(cause)) => match cause.downcast_ref::<WrongValue>() {
            Some(wrong) => named.first().map(|arg| wrong.for_option(&as_typed(arg))),
            None => Some(Failure::Usage(cause.to_string())),
        },
        (ErrorKind::ArgumentConflict, _) => conflict(command, &named),
        _ => None,
    };
    failure.unwrap_or(Failure::Syntax(error))
}

fn is_named_in_error(arg: &Arg, error: &clap::Error) -> bool {
    let shown = arg.to_string();
    [ContextKind::InvalidArg, ContextKind::PriorArg]
        .into_iter()
        .any(|kind| match error.get(kind) {
            Some(ContextValue::String(name)) => *name == shown,
            Some(ContextValue::Strings(names)) => names.contains(&shown),
            _ => false,
        })
}

/// Reports a conflict between two of the `named` options. The option that declares the conflict is reported as having
/// no effect.
fn conflict(command: &Command, named: &[&Arg]) -> Option<Failure> {
    named
        .iter()
        .filter(|arg| is_command_specific(arg))
        .find_map(|ineffective| {
            let mut others = command.get_arg_conflicts_with(ineffective).into_iter();
            let other = others.find(|other| named.contains(other))?;
            Some(Failure::Usage(format!(
                "{} has no effect with {}: give only one of them",
                as_typed(ineffective),
                as_typed(other)
            )))
        })
}
