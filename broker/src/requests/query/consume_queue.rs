//! The debugging request that lists the raw entries of a consume queue.
//!
//! With `enableConsumeQueueExt`, an entry may point to an *extension unit* in a separate file, which holds the tag hash
//! and a Bloom filter bit map of the groups whose SQL filters match the message.

use std::sync::Arc;

use minimq_protocol::Command;
use minimq_protocol::body::{ConsumeQueueData, QueryConsumeQueueResponseBody};
use minimq_protocol::header::QueryConsumeQueueRequest;
use minimq_store::consume_queue::entry::entries;
use minimq_store::consume_queue::{ConsumeQueue, ExtUnit, QueueEntry, ext};
use minimq_store::{Blocking, MessageFilter, ReadError};

use crate::base::Refusal;
use crate::clients::Subscription;
use crate::selector::PullMatcher;
use crate::services::Broker;

use super::super::context::{Handled, success};

const MAX_ENTRIES: i32 = 10_000;

/// Lists the entries from `header.index` on. If the request names an online group, also reports whether each entry
/// matches that group's filter.
pub(crate) fn consume_queue(broker: &Arc<Broker>, request: &Command) -> Handled {
    let header: QueryConsumeQueueRequest<'_> = request.header()?;
    let topic = header.topic.unwrap_or_default();
    let queue_name = format!("{}@{topic}", header.queue_id);
    let queue = broker.store.queues().get(topic, header.queue_id);
    let queue = queue.ok_or_else(|| Refusal::error(format!("{queue_name} is not exist!")))?;
    let min = queue.min_offset();
    let max = queue.max_offset();
    if header.index < min || header.index >= max {
        let remark = format!("Index {} of {queue_name} is not exist!", header.index);
        return Ok(success(request).with_remark(remark));
    }
    let mut body = QueryConsumeQueueResponseBody {
        min_queue_index: min,
        max_queue_index: max,
        ..Default::default()
    };
    let group = header.consumer_group.filter(|group| !group.is_empty());
    let subscription = group.and_then(|group| {
        let (_model, subscription) = broker.clients.subscription(group, topic)?;
        if let Some(subscription) = &subscription {
            body.subscription_data = Some(subscription.data.clone());
            body.filter_data = Some(registered_filter_json(broker, group, topic));
        }
        subscription
    });
    if let (Some(group), None) = (group, &subscription) {
        body.filter_data = Some(format!("{group}@{topic} is not online!"));
    }
    let filter =
        subscription.and_then(|subscription: Arc<Subscription>| subscription.filter.clone());

    let count = header.count.clamp(0, MAX_ENTRIES) as usize;
    let mut bytes = Vec::new();
    let unreadable =
        |error: ReadError| Refusal::error(format!("{queue_name} cannot be read: {error}"));
    queue
        .read(header.index, count, &mut bytes, Blocking::Allowed)
        .map_err(unreadable)?;
    let mut matcher = filter.as_deref().map(|filter| {
        let registered = &broker.registered_filters;
        PullMatcher::new(filter).with_bits(registered, topic, group.unwrap_or_default())
    });
    let listed = entries(&bytes).map(|entry| describe(&queue, entry, matcher.as_mut()));
    body.queue_data = Some(listed.collect());
    Ok(success(request).with_body(body.to_wire()))
}

fn registered_filter_json(broker: &Broker, group: &str, topic: &str) -> String {
    match broker.registered_filters.get(topic, group) {
        Some(data) => String::from_utf8_lossy(&data.to_wire()).into_owned(),
        None => "null".to_owned(),
    }
}

fn describe(
    queue: &ConsumeQueue,
    entry: QueueEntry,
    matcher: Option<&mut PullMatcher<'_>>,
) -> ConsumeQueueData {
    let mut data = ConsumeQueueData {
        physic_offset: entry.physical_offset,
        physic_size: entry.size,
        tags_code: entry.tags_code,
        ..Default::default()
    };
    // If the entry has an extension unit, `tags_code` is the unit's address instead of the tag hash.
    let mut unit = None;
    if ext::is_address(entry.tags_code) {
        match queue.ext_unit(entry.tags_code, Blocking::Allowed) {
            Ok(Some(found)) => {
                data.extend_data_json = Some(unit_json(&found));
                data.bit_map = Some(bits_text(&found.bit_map));
                unit = Some(found);
            }
            _ => data.msg = Some(format!("Cq extend not exist!addr: {}", entry.tags_code)),
        }
    }
    let tags_code = match &unit {
        Some(unit) => Some(unit.tags_code),
        None if ext::is_address(entry.tags_code) => None,
        None => Some(entry.tags_code),
    };
    if let Some(matcher) = matcher {
        data.eval = matcher.matches_entry(tags_code, unit.as_ref());
    }
    data
}

fn unit_json(unit: &ExtUnit) -> String {
    format!(
        "{{\"bitMapSize\":{},\"msgStoreTime\":{},\"size\":{},\"tagsCode\":{}}}",
        unit.bit_map.len(),
        unit.store_timestamp,
        // The unit's fixed fields take 20 bytes.
        20 + unit.bit_map.len(),
        unit.tags_code
    )
}

/// Formats a bit map in binary, highest byte first, with a line break after each byte whose index is a multiple of
/// eight.
fn bits_text(bits: &[u8]) -> String {
    let mut text = String::with_capacity(bits.len() * 9);
    for (index, byte) in bits.iter().enumerate().rev() {
        text.push_str(&format!("{byte:08b}"));
        if index % 8 == 0 {
            text.push('\n');
        }
    }
    text
}
