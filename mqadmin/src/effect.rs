//! Refuses what would have no effect on a command line: words that belong to no option, empty values, and options that need or exclude
//! others. A command itself checks what depends on the value of another option.

use clap::ArgMatches;
use clap::parser::ValueSource;

use crate::command::{CommandSpec, Kind, Opt};
use crate::failure::Failure;

/// When an option has no effect.
enum Idle {
    /// Unless this option is given too, and is not `false`.
    Without(&'static str),
    /// If this option is given too.
    With(&'static str),
}

use Idle::{With, Without};

/// Stands for every command that has both options of a rule.
const ANY: &str = "*";

/// The command, the option, and when it has no effect.
const RULES: &[(&str, &str, Idle)] = &[
    (ANY, "cluster", With("brokerAddr")),
    (ANY, "clusterName", With("brokerAddr")),
    (ANY, "clusterName", With("brokerName")),
    (ANY, "times", Without("interval")),
    (ANY, "charsetName", Without("printBody")),
    (ANY, "passphrase-file", Without("users")),
    ("clusterRT", "machine-room", Without("print-log")),
    ("configCheck", "clusterName", With("FILE")),
    ("configCheck", "role", Without("FILE")),
    ("consume", "idle", Without("group")),
    ("consumerProgress", "showClientIP", Without("groupName")),
    ("consumerStatus", "brokerAddr", With("clientId")),
    ("exportMetadata", "specialTopic", With("subscriptionGroup")),
    ("exportMetadata", "subscriptionGroup", With("topic")),
    ("filterTest", "beginTimestamp", With("file")),
    ("filterTest", "endTimestamp", With("file")),
    ("printMsgByQueue", "printBody", Without("print-msg")),
    ("queryMsgById", "sendMessage", With("consumerGroup")),
    ("queryMsgByUniqueKey", "showAll", With("consumerGroup")),
    ("top", "interval", With("once")),
    ("top", "times", With("once")),
];

/// Options for which an empty value means "none". Elsewhere it is usually a variable that a script has not set, and taking it for a
/// missing option would widen the command to all brokers or groups.
const MAY_BE_EMPTY: &[(&str, &[&str])] = &[
    ("send", &["key", "tags"]),
    ("sendMessage", &["key", "tags"]),
    (
        "updateAclConfig",
        &["whiteRemoteAddress", "topicPerms", "groupPerms"],
    ),
];

/// Options whose value may be any text.
const FREE_TEXT: &[&str] = &["body", "text"];

pub(crate) fn check(spec: &CommandSpec, matches: &ArgMatches) -> Result<(), Failure> {
    if let Some(word) = matches.get_one::<String>("surplus")
        && spec.name != "send"
    {
        // The word may be the rest of a secret with a blank in it.
        let has_secret = ["password", "secretKey"]
            .iter()
            .any(|long| option_of(spec, long).is_some());
        let word = if has_secret {
            "a word".to_owned()
        } else {
            format!("{word:?}")
        };
        return Err(Failure::Usage(format!(
            "{word} belongs to no option: put its option before it, or quotes around a value with blanks"
        )));
    }
    for option in spec.options {
        check_value(spec, option, matches)?;
    }
    for (command, long, idle) in RULES {
        if [ANY, spec.name].contains(command) {
            check_rule(spec, long, idle, matches)?;
        }
    }
    Ok(())
}

fn check_value(spec: &CommandSpec, option: &Opt, matches: &ArgMatches) -> Result<(), Failure> {
    if option.kind == Kind::Flag || FREE_TEXT.contains(&option.long) {
        return Ok(());
    }
    let name = name_of(option);
    let may_be_empty = MAY_BE_EMPTY
        .iter()
        .any(|(command, options)| *command == spec.name && options.contains(&option.long));
    for value in matches
        .get_many::<String>(option.long)
        .into_iter()
        .flatten()
    {
        if value.trim().is_empty() && !may_be_empty {
            return Err(Failure::Usage(format!("{name} must not be empty")));
        }
        // Values may begin with a dash, so `-k --dry-run` would otherwise be a real run.
        if let Some(long) = value.strip_prefix("--")
            && spec
                .to_clap()
                .get_arguments()
                .any(|known| known.get_long() == Some(long))
        {
            return Err(Failure::Usage(format!(
                "{name} needs a value before {value}"
            )));
        }
    }
    Ok(())
}

fn check_rule(
    spec: &CommandSpec,
    long: &str,
    idle: &Idle,
    matches: &ArgMatches,
) -> Result<(), Failure> {
    let (With(other) | Without(other)) = idle;
    let (Some(option), Some(other)) = (option_of(spec, long), option_of(spec, other)) else {
        return Ok(());
    };
    if matches.value_source(long) != Some(ValueSource::CommandLine) || !is_on(option, matches) {
        return Ok(());
    }
    let other_name = name_of(other);
    let when = match idle {
        With(_) if is_on(other, matches) => format!("with {other_name}: give only one of them"),
        Without(_) if !is_on(other, matches) => {
            let value = if is_boolean(other) { " true" } else { "" };
            format!("without {other_name}{value}")
        }
        _ => return Ok(()),
    };
    Err(Failure::Usage(format!(
        "{} has no effect {when}",
        name_of(option)
    )))
}

fn option_of(spec: &CommandSpec, long: &str) -> Option<&'static Opt> {
    spec.options.iter().find(|option| option.long == long)
}

fn is_boolean(option: &Opt) -> bool {
    matches!(option.kind, Kind::Default("true" | "false"))
}

/// Whether an option has a value, which may be its default, and is not switched off by that value.
fn is_on(option: &Opt, matches: &ArgMatches) -> bool {
    if option.kind == Kind::Flag {
        return matches.get_flag(option.long);
    }
    let value = matches.get_one::<String>(option.long);
    value.is_some_and(|value| !(is_boolean(option) && value.trim().eq_ignore_ascii_case("false")))
}

fn name_of(option: &Opt) -> String {
    match option.kind {
        Kind::Word | Kind::OptionalWord => option.long.to_owned(),
        _ => format!("--{}", option.long),
    }
}
