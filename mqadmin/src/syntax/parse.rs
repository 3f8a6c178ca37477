//! Parses an `mqadmin` command line with clap, and applies the checks that all commands share. It refuses stray words
//! that belong to no option, empty values, and conflicting options.
//!
//! An option of type `OrEmpty` may be empty, and the value of a `FreeText` option is not checked at all.

use std::error::Error as _;

use clap::builder::ValueParser;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgMatches, Command};
use minimq_ops::failure::Failure;
use minimq_ops::options::values::{FreeText, OrEmpty, WrongValue};

use super::command::{UNEXPECTED_ARGS, has_type, is_command_specific, name_of, takes_value};
use super::rocketmq_spellings::find_long_option;

pub(crate) fn parse(mut command: Command, words: &[String]) -> Result<ArgMatches, Failure> {
    // The first pass reads values as strings, and the second uses the real types. If the user omits a value, the next
    // option may be taken as that value. A typed parser would report a malformed value, before `check_value_present`
    // could report the omission.
    let untyped = command.clone().mut_args(|arg| {
        if is_command_specific(&arg) && takes_value(&arg) {
            arg.value_parser(ValueParser::string())
        } else {
            arg
        }
    });
    command.build();
    let untyped_matches = untyped
        .try_get_matches_from(words)
        .map_err(|error| reword_clap_error(&command, error))?;
    check_stray_words(&command, &untyped_matches)?;
    for arg in command.get_arguments() {
        if is_command_specific(arg) && takes_value(arg) && !has_type::<FreeText>(arg) {
            check_value_present(&command, arg, &untyped_matches)?;
        }
    }
    let matches = command.try_get_matches_from_mut(words);
    matches.map_err(|error| reword_clap_error(&command, error))
}

fn check_stray_words(command: &Command, untyped_matches: &ArgMatches) -> Result<(), Failure> {
    let Ok(Some(word)) = untyped_matches.try_get_one::<String>(UNEXPECTED_ARGS) else {
        return Ok(());
    };
    // Do not print the word if it may be the second half of an unquoted secret that contains a blank.
    let word = if has_option(command, "password") || has_option(command, "secretKey") {
        "a word".to_owned()
    } else {
        format!("{word:?}")
    };
    Err(Failure::Usage(format!(
        "{word} belongs to no option: put its option before it, or quotes around a value with blanks"
    )))
}

fn check_value_present(
    command: &Command,
    arg: &Arg,
    untyped_matches: &ArgMatches,
) -> Result<(), Failure> {
    let name = display_name(arg);
    for value in untyped_matches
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

fn display_name(arg: &Arg) -> String {
    let dashes = if arg.is_positional() { "" } else { "--" };
    format!("{dashes}{}", name_of(arg))
}

/// Converts clap's errors about wrong values and conflicts to the form of a command's own usage errors.
fn reword_clap_error(command: &Command, error: clap::Error) -> Failure {
    let args_in_error = Vec::from_iter(
        command
            .get_arguments()
            .filter(|arg| is_named_in_error(arg, &error)),
    );
    let failure = match (error.kind(), error.source()) {
        (ErrorKind::ValueValidation, Some(cause)) => match cause.downcast_ref::<WrongValue>() {
            Some(wrong) => args_in_error
                .first()
                .map(|arg| wrong.for_option(&display_name(arg))),
            None => Some(Failure::Usage(cause.to_string())),
        },
        (ErrorKind::ArgumentConflict, _) => conflict_failure(command, &args_in_error),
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

/// The usage error for two conflicting options. The option that declares the conflict is named as ineffective.
fn conflict_failure(command: &Command, args_in_error: &[&Arg]) -> Option<Failure> {
    args_in_error
        .iter()
        .filter(|arg| is_command_specific(arg))
        .find_map(|ineffective| {
            let mut others = command.get_arg_conflicts_with(ineffective).into_iter();
            let other = others.find(|other| args_in_error.contains(other))?;
            Some(Failure::Usage(format!(
                "{} has no effect with {}: give only one of them",
                display_name(ineffective),
                display_name(other)
            )))
        })
}
