//! Finds, reads and describes the message that a consumer group has to finish next in one queue.

use minimq_client::{Delivery, Error, MessageQueue};
use minimq_protocol::body::ProcessQueueInfo;

use crate::connection::context::Context;
use crate::output::text;

/// The offset of the first message that a consumer reports as unfinished. It is never below the committed offset, and
/// equals it if the consumer holds no messages.
pub fn first_unfinished(queue: &ProcessQueueInfo) -> i64 {
    // Ordered Java consumers report the messages in their handler (`transaction_*`) separately from the waiting ones
    // (`cached_*`).
    let counts_and_min_offsets = [
        (queue.cached_msg_count, queue.cached_msg_min_offset),
        (
            queue.transaction_msg_count,
            queue.transaction_msg_min_offset,
        ),
    ];
    let non_empty = counts_and_min_offsets
        .into_iter()
        .filter(|(count, _)| *count > 0);
    let offsets = non_empty.map(|(_, min_offset)| min_offset);
    let first = offsets.filter(|at| *at >= queue.commit_offset).min();
    first.unwrap_or(queue.commit_offset)
}

/// Reads the message at exactly this queue offset, whatever its tag. Returns `None` if the broker does not return that
/// message.
pub async fn message_at(
    cx: &Context,
    queue: &MessageQueue,
    offset: i64,
) -> Result<Option<Delivery>, Error> {
    let max_messages = 1;
    let pulled = cx.admin.pull(queue, "*", offset, max_messages).await?;
    let mut messages = pulled.messages.into_iter();
    Ok(messages.find(|message| message.queue_offset() == offset))
}

/// Formats `message ID (key K) at offset N`. A message that could not be read, such as a damaged one, is described by
/// its offset alone.
pub fn describe_message(message: Option<&Delivery>, offset: i64) -> String {
    let Some(message) = message else {
        return format!("the message at offset {offset}");
    };
    let keys = message.keys().collect::<Vec<_>>().join(" ");
    let keys = match &*keys {
        "" => "no key".to_owned(),
        keys => format!("key {keys}"),
    };
    let description = format!("message {} ({keys}) at offset {offset}", message.id());
    text::one_line(&description, usize::MAX)
}
