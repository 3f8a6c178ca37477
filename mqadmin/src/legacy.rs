//! Options by name, for the commands that have no `Args` struct yet.
#![allow(dead_code)]
use crate::{
    command::{Handler, Running, TypedSpec},
    context::Context,
    failure::Failure,
    target::Target,
};
use clap::{Arg, ArgAction, ArgMatches, Command};
use std::str::FromStr;
/// Marks an option that has no short name.
const NO_LETTER: char = '\0';

/// One option of a command.
#[derive(Debug)]
pub(crate) struct Opt {
    pub(crate) short: char,
    pub(crate) long: &'static str,
    pub(crate) kind: Kind,
    pub(crate) help: &'static str,
}

/// Whether an option has a value, and whether it is required.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Must be given.
    Required,
    /// May be given.
    Optional,
    /// Has this value unless given.
    Default(&'static str),
    /// May be given several times.
    Many,
    /// Takes no value.
    Flag,
    /// An argument without a name, required.
    Word,
    /// An argument without a name, optional.
    OptionalWord,
}

pub(crate) const fn required(short: char, long: &'static str, help: &'static str) -> Opt {
    opt(short, long, Kind::Required, help)
}

pub(crate) const fn optional(short: char, long: &'static str, help: &'static str) -> Opt {
    opt(short, long, Kind::Optional, help)
}

pub(crate) const fn default(
    short: char,
    long: &'static str,
    value: &'static str,
    help: &'static str,
) -> Opt {
    opt(short, long, Kind::Default(value), help)
}

pub(crate) const fn flag(short: char, long: &'static str, help: &'static str) -> Opt {
    opt(short, long, Kind::Flag, help)
}

/// An option without a short name.
pub(crate) const fn long(long: &'static str, kind: Kind, help: &'static str) -> Opt {
    opt(NO_LETTER, long, kind, help)
}

/// An argument without a name.
pub(crate) const fn word(name: &'static str, help: &'static str) -> Opt {
    opt(NO_LETTER, name, Kind::Word, help)
}

const fn opt(short: char, long: &'static str, kind: Kind, help: &'static str) -> Opt {
    Opt {
        short,
        long,
        kind,
        help,
    }
}
impl Opt {
    fn to_arg(&self) -> Arg {
        let mut arg = Arg::new(self.long).help(self.help);
        if matches!(self.kind, Kind::Word | Kind::OptionalWord) {
            return arg.value_name(self.long).required(self.kind == Kind::Word);
        }
        arg = arg.long(self.long);
        if self.short != NO_LETTER {
            arg = arg.short(self.short);
        }
        if self.kind == Kind::Flag {
            return arg.action(ArgAction::SetTrue);
        }
        arg = arg
            .value_name("VALUE")
            .allow_hyphen_values(true)
            .required(self.kind == Kind::Required);
        match self.kind {
            Kind::Default(value) => arg.default_value(value),
            Kind::Many => arg.action(ArgAction::Append),
            _ => arg,
        }
    }
}

/// A command.
pub(crate) struct CommandSpec {
    pub(crate) name: &'static str,
    pub(crate) about: &'static str,
    pub(crate) example: &'static str,
    pub(crate) options: &'static [Opt],
    /// What the command destroys. On a terminal it asks before that.
    pub(crate) danger: Option<&'static str>,
    pub(crate) run: for<'c> fn(&'c Context) -> Running<'c>,
}

impl Context {
    /// An option's value, trimmed; empty counts as not given.
    pub(crate) fn optional(&self, long: &str) -> Option<&str> {
        let value = self.matches.try_get_one::<String>(long).ok().flatten()?;
        Some(value.trim()).filter(|value| !value.is_empty())
    }

    /// The value as it was given, with blanks.
    pub(crate) fn verbatim(&self, long: &str) -> Option<&str> {
        let value = self.matches.try_get_one::<String>(long).ok().flatten()?;
        Some(value)
    }

    /// Whether the option is on the command line.
    pub(crate) fn was_given(&self, long: &str) -> bool {
        self.matches.value_source(long) == Some(clap::parser::ValueSource::CommandLine)
    }

    /// The value of a required option, or of one with a default.
    pub(crate) fn text(&self, long: &str) -> Result<&str, Failure> {
        self.optional(long)
            .ok_or_else(|| Failure::Usage(format!("--{long} must not be empty")))
    }

    /// Words that belong to no option, unchanged.
    pub(crate) fn words(&self) -> impl Iterator<Item = &str> {
        self.many("surplus")
    }

    /// The values of an option that may be given several times, unchanged.
    pub(crate) fn many(&self, long: &str) -> impl Iterator<Item = &str> {
        let values = self.matches.get_many::<String>(long);
        values.into_iter().flatten().map(String::as_str)
    }

    pub(crate) fn flag(&self, long: &str) -> bool {
        self.matches.get_flag(long)
    }

    pub(crate) fn number<T: FromStr>(&self, long: &str) -> Result<T, Failure> {
        let text = self.text(long)?;
        text.parse().map_err(|_| {
            Failure::Usage(format!("--{long} is \"{text}\", it must be a whole number"))
        })
    }

    pub(crate) fn optional_number<T: FromStr>(&self, long: &str) -> Result<Option<T>, Failure> {
        self.optional(long).map(|_| self.number(long)).transpose()
    }

    pub(crate) fn number_in<T: FromStr + PartialOrd + std::fmt::Display>(
        &self,
        long: &str,
        range: std::ops::RangeInclusive<T>,
    ) -> Result<T, Failure> {
        let number = self.number(long)?;
        if range.contains(&number) {
            return Ok(number);
        }
        Err(Failure::Usage(format!(
            "--{long} is {number}, it must be from {} to {}",
            range.start(),
            range.end()
        )))
    }

    pub(crate) fn boolean(&self, long: &str) -> Result<bool, Failure> {
        let text = self.text(long)?;
        match text.to_ascii_lowercase().as_str() {
            "true" => Ok(true),
            "false" => Ok(false),
            _ => Err(Failure::Usage(format!(
                "--{long} is \"{text}\", it must be true or false"
            ))),
        }
    }

    /// A time option in milliseconds since 1970.
    pub(crate) fn time(&self, long: &str) -> Result<Option<i64>, Failure> {
        self.optional(long)
            .map(|text| crate::when::moment(text).map_err(Failure::Usage))
            .transpose()
    }
    pub(crate) fn target(&self) -> Target {
        Target {
            broker: self.optional("brokerAddr").map(str::to_owned),
            cluster: self.optional("clusterName").map(str::to_owned),
        }
    }
    pub(crate) async fn brokers(&self) -> Result<Vec<String>, Failure> {
        self.target().masters(self).await
    }
}
impl crate::queries::ranking::Order {
    pub(crate) fn of(cx: &Context) -> Result<Option<Self>, Failure> {
        cx.optional("sort").map(str::parse).transpose()
    }
}
impl Handler for CommandSpec {
    fn declare(&self, command: Command) -> Command {
        command.args(self.options.iter().map(Opt::to_arg))
    }
    fn run<'c>(&'c self, cx: &'c Context, matches: &'c ArgMatches) -> Running<'c> {
        Box::pin(async move {
            (self.run)(&Context {
                matches: matches.clone(),
                ..cx.clone()
            })
            .await
        })
    }
}
pub(crate) fn typed(all: &'static [CommandSpec]) -> &'static [TypedSpec] {
    Vec::from_iter(all.iter().map(|old| TypedSpec {
        name: old.name,
        about: old.about,
        example: old.example,
        danger: old.danger,
        run: old,
    }))
    .leak()
}
pub(crate) fn needs_account(text: &str) -> bool {
    text.contains("AclException")
}
pub(crate) async fn chosen(cx: &Context) -> Result<Vec<String>, Failure> {
    cx.target().masters_or_all(cx).await
}
pub(crate) fn list(cx: &Context, long: &str) -> Option<Vec<String>> {
    cx.verbatim(long)
        .map(|text| crate::values::List::from(text).0)
}
pub(crate) fn secret(cx: &Context, long: &str) -> Result<String, Failure> {
    crate::commands::access::read_secret(cx.text(long)?)
}
pub(crate) async fn targets(cx: &Context) -> Result<(Vec<String>, Vec<String>), Failure> {
    crate::commands::access::recipients(cx, &cx.target()).await
}
