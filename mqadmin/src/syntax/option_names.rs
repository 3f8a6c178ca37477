//! Gives each option the same name in all noun-verb commands, such as `topic list`. These commands share their option
//! structs with the RocketMQ-compatible ones, whose option names vary. The RocketMQ names keep working as hidden
//! aliases.

use clap::Arg;

/// Each uniform name, and the declared names that it replaces.
const NAMES: &[(&str, &[&str])] = &[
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
const WITH_LETTER: &[&str] = &[
    "broker", "cluster", "file", "group", "id", "key", "password", "topic",
];

/// Renames an option for a noun-verb command, and hides its short form unless `WITH_LETTER` keeps it.
pub(crate) fn with_uniform_name(mut arg: Arg) -> Arg {
    let renamed = NAMES.iter().find_map(|(name, replaced)| {
        let declared = replaced.iter().find(|old| arg.get_long() == Some(**old))?;
        Some((*name, *declared))
    });
    // Rename `--count` to `--max` only if its short form is `-c`: in `cluster describe` it limits a list, whereas
    // `topic produce --count` is the number of messages to send.
    let is_maximum = arg.get_long() == Some("count") && arg.get_short() == Some('c');
    let renamed = renamed.or(is_maximum.then_some(("max", "count")));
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
            if !(WITH_LETTER.contains(&name) && name.starts_with(letter)) =>
        {
            arg.short(None).short_alias(letter)
        }
        _ => arg,
    }
}
