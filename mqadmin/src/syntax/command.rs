//! Declares a command by its name, the struct of its options and an example, and makes a parser from that.

use std::any::TypeId;
use std::marker::PhantomData;
use std::pin::Pin;

use clap::builder::{StringValueParser, TypedValueParser};
use clap::{Arg, ArgAction, ArgMatches, Args, Command};

use super::option_names;
use crate::connection::context::Context;
use crate::failure::Failure;
use crate::options::common_args::CommonArgs;
use crate::options::values::boolean;
use crate::output::report::Report;

/// The argument that collects the words which belong to no option, so that they are refused with advice.
pub(crate) const SURPLUS: &str = "surplus";

pub(crate) type Outcome = Result<Report, Failure>;
pub(crate) type Running<'c> = Pin<Box<dyn Future<Output = Outcome> + 'c>>;

/// A command.
pub(crate) struct CommandSpec {
    pub(crate) name: &'static str,
    pub(crate) about: &'static str,
    pub(crate) example: &'static str,
    /// What the command destroys. On a terminal it asks before that.
    pub(crate) danger: Option<&'static str>,
    pub(crate) run: &'static dyn Handler,
}

/// How a command uses servers, which decides the common options that have an effect on it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Online,
    /// Asks servers until it is stopped, or until this option ends it.
    Endless(&'static str),
    Offline,
    /// Asks no server, but saves the account and the TLS settings.
    SavesAccess,
}

pub(crate) struct Run<A, F> {
    mode: Mode,
    function: F,
    options: PhantomData<A>,
}

impl<A: Args, F: AsyncFn(&Context, &A) -> Outcome> Run<A, F> {
    /// The command's options are the fields of the function's second argument.
    pub(crate) const fn of(function: F) -> Self {
        Self::in_mode(Mode::Online, function)
    }

    pub(crate) const fn offline(function: F) -> Self {
        Self::in_mode(Mode::Offline, function)
    }

    pub(crate) const fn in_mode(mode: Mode, function: F) -> Self {
        Self {
            mode,
            function,
            options: PhantomData,
        }
    }
}

/// A [`Run`] with any options.
pub(crate) trait Handler {
    fn mode(&self) -> Mode;

    fn declare(&self, command: Command) -> Command;

    fn run<'c>(&'c self, cx: &'c Context, matches: &'c ArgMatches) -> Running<'c>;
}

impl<A: Args, F: AsyncFn(&Context, &A) -> Outcome> Handler for Run<A, F> {
    fn mode(&self) -> Mode {
        self.mode
    }

    fn declare(&self, command: Command) -> Command {
        A::augment_args(command)
    }

    fn run<'c>(&'c self, cx: &'c Context, matches: &'c ArgMatches) -> Running<'c> {
        Box::pin(async move { (self.function)(cx, &A::from_arg_matches(matches)?).await })
    }
}

impl CommandSpec {
    pub(crate) fn to_clap(&self) -> Command {
        self.to_clap_as(self.name)
    }

    /// A parser whose help calls the command by another name, which is a noun and a verb.
    pub(crate) fn to_clap_as(&self, name: &str) -> Command {
        let mut own = self
            .run
            .declare(Command::new(self.name))
            .mut_args(with_conventions);
        if name.contains(' ') {
            own = own.mut_args(option_names::in_verb);
        }
        let takes_o = own.get_arguments().any(|arg| arg.get_short() == Some('o'));
        let takes_words = own
            .get_positionals()
            .any(|arg| matches!(arg.get_action(), ArgAction::Append));
        CommonArgs::augment_args(own)
            .mut_args(|arg| match arg.get_long() {
                Some("output") if !takes_o => arg.short('o'),
                _ => arg,
            })
            .args((!takes_words).then(|| Arg::new(SURPLUS).num_args(0..).hide(true)))
            .bin_name(format!("mqadmin {name}"))
            .about(self.about)
            // Starts like the help of the stock tool, because scripts look for that.
            .help_template("{about-with-newline}\nusage: {usage}\n\n{all-args}{after-help}")
            .after_help(format!("Example:\n  {}", self.example_as(name)))
    }

    pub(crate) fn example_as(&self, name: &str) -> String {
        format!("mqadmin {}", self.example).replace(
            &format!("mqadmin {}", self.name),
            &format!("mqadmin {name}"),
        )
    }
}

/// As in the stock tool, values are trimmed and may begin with a dash, and `true` may be in any case.
fn with_conventions(mut arg: Arg) -> Arg {
    if !takes_value(&arg) {
        return arg;
    }
    if has_type::<String>(&arg) {
        arg = arg.value_parser(StringValueParser::new().map(|text| text.trim().to_owned()));
    } else if has_type::<bool>(&arg) {
        arg = arg.value_parser(boolean);
    }
    if arg.is_positional() {
        return arg;
    }
    arg.value_name("VALUE").allow_hyphen_values(true)
}

pub(crate) fn takes_value(arg: &Arg) -> bool {
    arg.get_action().takes_values()
}

pub(crate) fn has_type<T: 'static>(arg: &Arg) -> bool {
    arg.get_value_parser().type_id() == TypeId::of::<T>()
}

/// Whether an option is not one of [`CommonArgs`].
pub(crate) fn is_own(arg: &Arg) -> bool {
    arg.get_help_heading().is_none()
}

/// The long name of an option, or the placeholder of an argument without a name.
pub(crate) fn name_of(arg: &Arg) -> String {
    arg.get_long()
        .map_or_else(|| arg.get_id().as_str().to_uppercase(), str::to_owned)
}
