//! Gives an option one name in all verbs. Verbs share their declarations with flat commands, whose names come from RocketMQ's
//! tool. Those names keep working, but help does not show them.

use clap::Arg;

/// A name, and the declared names that it replaces.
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

pub(crate) fn in_verb(mut arg: Arg) -> Arg {
    let renamed = NAMES.iter().find_map(|(name, replaced)| {
        let declared = replaced.iter().find(|old| arg.get_long() == Some(**old))?;
        Some((*name, *declared))
    });
    // `cluster describe -c` limits a list, whereas `topic produce --count` is a number to make.
    let is_maximum = arg.get_long() == Some("count") && arg.get_short() == Some('c');
    let renamed = renamed.or(is_maximum.then_some(("max", "count")));
    // The hidden `--brokerName` of `broker elect` is RocketMQ's.
    if let Some((name, declared)) = renamed.filter(|_| !arg.is_hide_set()) {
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
