//! Lists a topic's timed messages that still wait for their delivery time.

use minimq_protocol::body::{MASTER_ID, WaitingMessage};

use crate::connection::context::Context;
use crate::failure::Failure;

/// Returns the `max` messages that are due first, and an error message for each broker that could not be queried. `key`
/// selects only messages with that key or id. Fails if every broker fails.
pub async fn fetch_timed_messages(
    cx: &Context,
    topic: &str,
    key: Option<&str>,
    max: usize,
) -> Result<(Vec<WaitingMessage>, Vec<String>), Failure> {
    let brokers = cx.admin.topic_route(topic).await?.data.broker_datas.clone();
    let answers = cx.map_concurrently(&brokers, async |broker| {
        match broker.broker_addrs.get(&MASTER_ID) {
            Some(addr) => Ok(cx.admin.waiting_messages_at(addr, topic, key, max).await?),
            None => Err(Failure::Refused(format!(
                "{} has no master, and only a master lists timed messages",
                broker.broker_name
            ))),
        }
    });
    let (mut messages, mut failures) = (Vec::new(), Vec::new());
    for (broker, answer) in brokers.iter().zip(answers.await) {
        match answer {
            Ok(found) => messages.extend(found),
            Err(failure) if failures.len() + 1 == brokers.len() => return Err(failure),
            Err(failure) => {
                failures.push(format!("{}: {}", broker.broker_name, failure.describe()))
            }
        }
    }
    messages.sort_by_key(|message| message.due_timestamp);
    messages.truncate(max);
    Ok((messages, failures))
}
