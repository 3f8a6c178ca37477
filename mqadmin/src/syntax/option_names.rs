//! Makes option names uniform across the noun-verb commands. These share their option structs with the flat commands,
//! which use different names for the same option. The names declared in those structs keep working as hidden aliases.

use clap::Arg;

/// Each uniform name, and the declared names that it replaces.
const UNIFORM_NAMES: &[(&str, &[&str])] = &[
    ("begin", &["beginTimestamp"]),
    ("broker", &["brokerAddr", "brokerName"]),
    ("client", &["sourceIp"]),
    ("cluster", &["clusterName"]),
    ("controllers", &["controllerAddress"]),
    ("end", &["endTimestamp"]),
    ("group", &["consumerGroup", "groupName"]),
    ("id", &["msgId"]),
    ("limit", &["maxNum"]),
    ("queue", &["qid", "queueId"]),
    ("share", &["popShareQueueNum"]),
    ("status", &["userStatus"]),
    ("tags", &["subExpression", "tag"]),
    ("topic", &["topicName"]),
    ("totals", &["moreStats"]),
    ("trace-topic", &["traceTopic"]),
    ("type", &["userType"]),
    ("wait", &["seconds"]),
    ("with-groups", &["clusterModel"]),
];

/// The options that keep their initial as a short form.
const OPTIONS_WITH_SHORT_FORM: &[&str] = &[
    "broker", "cluster", "file", "group", "id", "key", "password", "topic",
];

/// Gives an option its uniform name. Its short form becomes a hidden alias, unless it is the initial of a name in
/// `OPTIONS_WITH_SHORT_FORM`.
pub(crate) fn with_uniform_name(mut arg: Arg) -> Arg {
    let renamed = UNIFORM_NAMES.iter().find_map(|(name, replaced)| {
        let declared = replaced.iter().find(|old| arg.get_long() == Some(**old))?;
        Some((*name, *declared))
    });
    // `--count` has two meanings, told apart by the short form. With `-c` (in `cluster describe`) it limits a list, and
    // is renamed to `--max`. In `topic produce` it is the number of messages to send, and keeps its name.
    let is_list_limit = arg.get_long() == Some("count") && arg.get_short() == Some('c');
    let renamed = renamed.or(is_list_limit.then_some(("max", "count")));
    // Hidden options, such as `--brokerName` of `broker elect`, exist for RocketMQ compatibility and keep their names.
    if let Some((name, declared)) = renamed.filter(|_| !arg.is_hide_set()) {
        // If the new name was the option's only alias, clear the aliases, so that the name is not declared twice.
        if arg.get_all_aliases() == Some(vec![name]) {
            arg = arg.alias(None);
        }
        arg = arg.long(name).alias(declared);
    }
    match (arg.get_short(), arg.get_long()) {
        (Some(letter), Some(name))
            if !(OPTIONS_WITH_SHORT_FORM.contains(&name) && name.starts_with(letter)) =>
        {
            arg.short(None).short_alias(letter)
        }
        _ => arg,
    }
}
