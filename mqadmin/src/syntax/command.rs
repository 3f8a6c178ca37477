//! Defines an `mqadmin` command (name, options struct, example and function) and builds its clap parser.

use std::any::TypeId;
use std::marker::PhantomData;
use std::pin::Pin;

use clap::builder::{StringValueParser, TypedValueParser};
use clap::{Arg, ArgAction, ArgMatches, Args, Command};
use minimq_ops::connection::context::Context;
use minimq_ops::failure::Failure;
use minimq_ops::options::common_args::CommonArgs;
use minimq_ops::options::values::boolean;
use minimq_ops::output::report::Report;

use super::option_names;

/// Id of a hidden argument that collects unexpected positional arguments, so that they can be refused with advice
/// instead of clap's error.
pub(crate) const UNEXPECTED_ARGS: &str = "surplus";

pub(crate) type Outcome = Result<Report, Failure>;
pub(crate) type CommandFuture<'c> = Pin<Box<dyn Future<Output = Outcome> + 'c>>;

pub(crate) struct CommandSpec {
    pub(crate) name: &'static str,
    pub(crate) about: &'static str,
    pub(crate) example: &'static str,
    /// Describes what a destructive command destroys. On a terminal, the user must confirm before the command runs.
    pub(crate) confirmation: Option<&'static str>,
    pub(crate) run: &'static dyn Handler,
}

/// How a command uses servers. This decides which common options have an effect on it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Online,
    /// Queries servers until it is interrupted. The string names the option that makes it end by itself, such as
    /// `--times`.
    Endless(&'static str),
    Offline,
    /// Contacts no server, but stores the account and the TLS settings in a saved context.
    SavesCredentials,
}

/// A command's function `F`, which takes the options struct `A`.
pub(crate) struct Run<A, F> {
    mode: Mode,
    function: F,
    options: PhantomData<A>,
}

impl<A: Args, F: AsyncFn(&Context, &A) -> Outcome> Run<A, F> {
    /// Wraps the function of a command that contacts servers. The command's options are the fields of the function's
    /// second argument.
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

/// A [`Run`] with the type of its options erased.
pub(crate) trait Handler {
    fn mode(&self) -> Mode;

    fn add_options(&self, command: Command) -> Command;

    fn run<'c>(&'c self, cx: &'c Context, matches: &'c ArgMatches) -> CommandFuture<'c>;
}

impl<A: Args, F: AsyncFn(&Context, &A) -> Outcome> Handler for Run<A, F> {
    fn mode(&self) -> Mode {
        self.mode
    }

    fn add_options(&self, command: Command) -> Command {
        A::augment_args(command)
    }

    fn run<'c>(&'c self, cx: &'c Context, matches: &'c ArgMatches) -> CommandFuture<'c> {
        Box::pin(async move { (self.function)(cx, &A::from_arg_matches(matches)?).await })
    }
}

impl CommandSpec {
    pub(crate) fn to_clap(&self) -> Command {
        self.to_clap_as(self.name)
    }

    /// Builds a parser whose help shows the command as `name`, which may be a noun and a verb such as `topic list`.
    pub(crate) fn to_clap_as(&self, name: &str) -> Command {
        let mut command = self
            .run
            .add_options(Command::new(self.name))
            .mut_args(with_rocketmq_value_parsing);
        // Noun-verb commands share one spelling for each option, whereas RocketMQ's commands keep their original option
        // names.
        let is_noun_verb = name.contains(' ');
        if is_noun_verb {
            command = command.mut_args(option_names::with_uniform_name);
        }
        let uses_short_o = command
            .get_arguments()
            .any(|arg| arg.get_short() == Some('o'));
        // A command that takes any number of positional arguments has no unexpected ones.
        let is_variadic = command
            .get_positionals()
            .any(|arg| matches!(arg.get_action(), ArgAction::Append));
        CommonArgs::augment_args(command)
            .mut_args(|arg| match arg.get_long() {
                Some("output") if !uses_short_o => arg.short('o'),
                _ => arg,
            })
            .args((!is_variadic).then(|| Arg::new(UNEXPECTED_ARGS).num_args(0..).hide(true)))
            .bin_name(format!("mqadmin {name}"))
            .about(self.about)
            // The help says `usage:` as RocketMQ's `mqadmin` does, because scripts look for that text.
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

/// As in RocketMQ's `mqadmin`, values are trimmed and may begin with a dash, and `true` is case-insensitive.
fn with_rocketmq_value_parsing(mut arg: Arg) -> Arg {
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

/// Whether an option belongs to the command itself rather than to [`CommonArgs`]. Only the common options have a help
/// heading.
pub(crate) fn is_command_specific(arg: &Arg) -> bool {
    arg.get_help_heading().is_none()
}

/// The long name of an option, or the placeholder of a positional argument.
pub(crate) fn name_of(arg: &Arg) -> String {
    arg.get_long()
        .map_or_else(|| arg.get_id().as_str().to_uppercase(), str::to_owned)
}
