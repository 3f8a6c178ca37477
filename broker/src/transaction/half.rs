//! Builds, finds and appends op messages and copies of half messages.

use std::ops::Range;
use std::time::Duration;

use minimq_protocol::code::response;
use minimq_protocol::message::MessageView;
use minimq_protocol::message::properties::{Properties, PropertiesBuf, name as property};
use minimq_protocol::name;
use minimq_store::{AppendError, AppendMessage, AppendResult};

use super::Transactions;
use super::end::rollback_properties;
use crate::base::{Refusal, may_block};
use crate::log::journal::{Origin, first_half_offset};
use crate::log::records::internal_message;
use crate::log::{DiskAllowance, is_target_topic_deleted};
use crate::statistics::Ending;
use crate::waiting::WaitQueue;

/// The id of the only queue in each of the internal topics for half messages, op messages and discarded half messages.
pub(super) const QUEUE: i32 = 0;
/// How long a commit or rollback waits for the newest half messages to be dispatched.
const DISPATCH_WAIT: Duration = Duration::from_secs(2);
/// The tag by which an op message is recognised.
const OP_TAG: &str = "d";
/// A property of a half message's copy: the transaction's start time, if that differs from the message's born time.
pub(crate) const STARTED_MS_PROPERTY: &str = "TRANSACTION_BEGUN_MS";
/// How many messages are read from a queue at a time.
pub(super) const BATCH: usize = 32;

pub(super) fn numeric_property(properties: Properties<'_>, name: &str) -> Option<i64> {
    properties.get(name)?.trim().parse().ok()
}

/// The topic and queue to which a half message will be committed.
pub(crate) fn real_queue<'m>(properties: Properties<'m>) -> Option<(&'m str, i32)> {
    let topic = properties.get(property::REAL_TOPIC)?;
    Some((topic, properties.get(property::REAL_QID)?.parse().ok()?))
}

/// `original_offset` is the queue offset of the original half message, which identifies the transaction. `body` is the
/// queue offset, as text, of the half message (original or copy) to mark as done.
pub(super) fn op_message<'m>(
    transactions: &Transactions,
    original_offset: i64,
    queue_id: i32,
    body: &'m str,
    properties: &'m PropertiesBuf,
) -> AppendMessage<'m> {
    let topic = name::TRANS_OP_HALF_TOPIC;
    let born_time_and_host = (
        transactions.clock.now_ms(),
        transactions.identity.store_host,
    );
    AppendMessage {
        // In an op message, this field holds the origin instead of a log offset.
        prepared_transaction_offset: Origin::EndsTransaction(original_offset).encode(),
        ..internal_message(
            topic,
            queue_id,
            born_time_and_host,
            body.as_bytes(),
            properties,
        )
    }
}

pub(super) fn op_properties() -> PropertiesBuf {
    let mut properties = PropertiesBuf::new();
    properties.push(property::TAGS, OP_TAG);
    properties
}

/// The queue offset of the half message that `op` marks as done. `None` if the record is not an op message.
pub(super) fn half_offset_marked_by(op: &MessageView) -> Option<i64> {
    if op.tags() != Some(OP_TAG) {
        return None;
    }
    std::str::from_utf8(op.body()).ok()?.trim().parse().ok()
}

/// When a transaction started: the earlier of the message's born time and the time when it was first stored. The born
/// time alone would be too late if the producer's clock is ahead.
pub(super) fn started_ms(half: &MessageView) -> i64 {
    let is_copy = matches!(Origin::of(half), Some(Origin::ContinuesTransaction(_)));
    // Trust the property only on the broker's own copies, since a producer could have sent it too.
    let property_ms = numeric_property(half.properties(), STARTED_MS_PROPERTY).filter(|_| is_copy);
    let record_ms = half.born_timestamp().min(half.store_timestamp());
    record_ms.min(property_ms.unwrap_or(record_ms))
}

/// Refuses to commit or copy a half message whose topic was deleted. See [`is_target_topic_deleted`].
pub(super) fn refuse_deleted_topic(
    transactions: &Transactions,
    half: &MessageView,
) -> Result<(), Refusal> {
    if !is_target_topic_deleted(half, &transactions.store) {
        return Ok(());
    }
    let (topic, _) = real_queue(half.properties()).unwrap_or_default();
    let remark = format!(
        "the topic {topic} was deleted after the transaction began, and its message with it: send it again in a new \
         transaction"
    );
    Err(Refusal::new(response::TOPIC_NOT_EXIST, remark))
}

/// If retention has deleted the original half message at `log_offset`, finds its current copy. `None` if the original
/// is still there, or no copy is waiting.
pub(super) fn find_copy_of_deleted_half(
    transactions: &Transactions,
    log_offset: i64,
    original_offset: i64,
) -> Result<Option<MessageView>, Refusal> {
    let is_deleted = (0..transactions.store.log().min_offset().get()).contains(&log_offset);
    let Some(queue) = WaitQueue::half_messages(&transactions.store).filter(|_| is_deleted) else {
        return Ok(None);
    };
    let store = &transactions.store;
    let waiting = queue.waiting_offsets(transactions.log.tables());
    // A half message may leave `waiting` as soon as its copy is in the log, but the copy enters `waiting` only when it
    // is dispatched. So also search the offsets that are not dispatched yet.
    let next_offset = store
        .log_store()
        .next_queue_offset(name::TRANS_HALF_TOPIC, QUEUE);
    let undispatched = waiting.end..next_offset.get();
    may_block(|| {
        let copy = find_copy(&queue, waiting, original_offset)?;
        if copy.is_some() || undispatched.is_empty() {
            return Ok(copy);
        }
        if !store
            .dispatcher()
            .wait_for(store.log().max_offset(), DISPATCH_WAIT)
        {
            return Err(Refusal::error(
                "The newest half messages are not in their queue yet, so try again",
            ));
        }
        find_copy(&queue, undispatched, original_offset)
    })
}

fn find_copy(
    queue: &WaitQueue<'_>,
    offsets: Range<i64>,
    original_offset: i64,
) -> Result<Option<MessageView>, Refusal> {
    for from in offsets.clone().step_by(BATCH) {
        let batch = queue.range(from..offsets.end.min(from + BATCH as i64))?;
        let batch: Vec<_> = batch.collect::<Result<_, _>>()?;
        let mut halves = queue.messages(&batch)?.into_iter().flatten();
        let origin_of_copy = Some(Origin::ContinuesTransaction(original_offset));
        if let Some(copy) = halves.find(|half| Origin::of(&half.record) == origin_of_copy) {
            return Ok(Some(copy.record));
        }
    }
    Ok(None)
}

impl Transactions {
    pub(super) fn append_half_copy(
        &self,
        disk_allowance: DiskAllowance,
        half: &MessageView,
        copy: AppendMessage<'_>,
    ) -> Result<AppendResult, Refusal> {
        let mut writer = self.log.journal.writer()?;
        refuse_deleted_topic(self, half)?;
        let outcome = self
            .log
            .append_copies_with_allowance(disk_allowance, &mut writer, &[copy])?
            .pop();
        outcome
            .unwrap_or(Err(AppendError::Closed))
            .map_err(|error| Refusal::from_append_error(&self.store, &error))
    }

    /// Rolls back a transaction whose topic was deleted.
    pub(super) fn drop_half(
        &self,
        disk_allowance: DiskAllowance,
        half: &MessageView,
    ) -> Result<(), Refusal> {
        let original_offset = first_half_offset(half);
        let body = half.queue_offset().to_string();
        let properties = rollback_properties(original_offset);
        let op = op_message(self, original_offset, QUEUE, &body, &properties);
        let mut writer = self.log.journal.writer()?;
        if self
            .log
            .tables()
            .ended_transactions
            .contains(original_offset)
        {
            return Ok(());
        }
        if let Some(Err(error)) = self
            .log
            .append_copies_with_allowance(disk_allowance, &mut writer, &[op])?
            .first()
        {
            return Err(Refusal::from_append_error(&self.store, error));
        }
        drop(writer);
        count_end(self, half, Ending::Rollback);
        tracing::warn!(
            topic = half
                .properties()
                .get(property::REAL_TOPIC)
                .unwrap_or_default(),
            key = half.unique_key().unwrap_or_default(),
            "a transaction is rolled back: its topic was deleted"
        );
        Ok(())
    }
}

pub(super) fn count_end(transactions: &Transactions, half: &MessageView, ending: Ending) {
    let (topic, _) = real_queue(half.properties()).unwrap_or_default();
    let born_ms = half.born_timestamp();
    let age_ms = transactions.clock.now_ms() - born_ms;
    let stats = transactions.stats.transactions.of(topic);
    let began_after_broker_start = born_ms >= transactions.started_ms;
    stats.ended(ending, age_ms, began_after_broker_start);
}
