//! Reads the brokers' counts of messages that were removed, for example by expiry or a purge, before a consumer group
//! had consumed them.

use std::collections::BTreeMap;

use minimq_protocol::Command;
use minimq_protocol::body::MASTER_ID;
use minimq_protocol::code::request;
use minimq_protocol::header::LOST_MESSAGES;

use crate::connection::context::Context;
use crate::output::text;

/// The unconsumed messages that a group has lost in one topic at one broker.
pub struct Loss {
    pub group: String,
    pub topic: String,
    pub description: String,
}

/// Parses the entries `lostMessages.TOPIC@GROUP` → count, and ignores all others. `entries` is a broker's runtime
/// stats, or the header fields of its answer to `GET_CONSUME_STATS`.
pub fn parse_losses(broker: &str, entries: &BTreeMap<String, String>) -> Vec<Loss> {
    let parse = |(key, count): (&String, &String)| {
        let (topic, group) = key.strip_prefix(LOST_MESSAGES)?.split_once('@')?;
        let messages = text::count(count.parse::<i64>().ok()?, "unread message");
        Some(Loss {
            group: group.to_owned(),
            topic: topic.to_owned(),
            description: format!("group {group} has lost {messages} of {topic} at {broker}"),
        })
    };
    entries.iter().filter_map(parse).collect()
}

/// A group's losses at all masters. Masters that do not answer are skipped.
pub async fn fetch_for_group(cx: &Context, group: &str, cluster: Option<&str>) -> Vec<Loss> {
    let mut masters = cx.list_brokers(cluster).await.unwrap_or_default();
    masters.retain(|broker| broker.id == MASTER_ID);
    let request = Command::request(request::GET_CONSUME_STATS).with_ext("consumerGroup", group);
    let answers = cx.map_concurrently(&masters, async |master| {
        let answer = cx.admin.raw(&master.addr, request.clone()).await.ok()?;
        let fields = answer
            .ext
            .iter()
            .map(|(key, value)| (key.to_owned(), value.to_owned()));
        Some(parse_losses(&master.broker_name, &fields.collect()))
    });
    answers.await.into_iter().flatten().flatten().collect()
}
