//! Creates a group's dead letters, and tracks which of them are handled.
//!
//! The handled dead letters are stored as ranges of queue offsets. The ranges reuse the consumer offset table, which
//! maps (group, topic, queue id) to an offset: under the reserved `HANDLED_GROUP`, a range's start is stored as the
//! queue id, and its end as the offset. So the ranges are replicated, outlive the commit log's files, and are deleted
//! with their topic.
//!
//! For example, if the letters 0 to 4 and 7 are handled, the entries are `0 → 5` and `7 → 8`. A third entry, under
//! `ANCHOR_KEY`, holds the commit log offset of letter 7.
//!
//! A letter that has been moved (see `letter_mover`) exists only at its new offset.

use std::ops::Range;
use std::sync::atomic::Ordering;

use minimq_common::acl::{AccessLevel, Rights};
use minimq_journal::LETTER_MOVER_GROUP;
use minimq_protocol::body::{ConsumeType, MessageModel};
use minimq_protocol::header::{HandleDeadLettersRequest, MOST_REPLAYED, ranges_of};
use minimq_protocol::name;

use super::send_back::{Attempts, SendBack};
use super::{LETTER_QUEUE_ID, Retries};
use crate::base::Refusal;
use crate::log::PendingChange;
use crate::log::records::{log_offset, message_in_queue};
use crate::state::{Change, HANDLED_GROUP, QueueOffsets, Ranges, offset_changes};

/// The key of the *anchor*, the log offset of the last handled letter. A queue whose messages have all expired may
/// restart at offset 0, and the old ranges would then hide its new letters. The anchor then no longer matches, which
/// shows that the ranges are *stale*.
const ANCHOR_KEY: i32 = i32::MAX;

/// A view of one group's dead-letter queue. A request reads only the handled ranges near its offsets, so that a bulk
/// replay or discard takes linear time.
pub(super) struct DeadLetterQueue<'b> {
    retries: &'b Retries,
    topic: String,
    /// The offsets that the queue still has, without those that the mover has passed.
    readable: Range<i64>,
    /// The last handled range. `None` if no range is stored, or if the stored ranges are stale.
    last_range: Option<Range<i64>>,
}

fn decode_range((start, end): (&i32, &i64)) -> Range<i64> {
    i64::from(*start)..*end
}

fn last_handled(stored: &QueueOffsets) -> Option<Range<i64>> {
    stored.range(..ANCHOR_KEY).next_back().map(decode_range)
}

pub(super) fn first_unmoved(retries: &Retries, topic: &str) -> i64 {
    let offsets = &retries.offsets;
    offsets
        .get(LETTER_MOVER_GROUP, topic, LETTER_QUEUE_ID)
        .unwrap_or(0)
}

impl<'b> DeadLetterQueue<'b> {
    pub(super) fn open(retries: &'b Retries, topic: String) -> Result<Self, Refusal> {
        let reader = retries.store.reader();
        let end = reader
            .max_offset(&topic, LETTER_QUEUE_ID)
            .get()
            .min(ANCHOR_KEY.into());
        let start = reader.min_offset(&topic, LETTER_QUEUE_ID).get();
        let readable = start.max(first_unmoved(retries, &topic))..end;
        let stored = retries
            .offsets
            .with_queues(HANDLED_GROUP, &topic, |stored| {
                last_handled(stored).zip(stored.get(&ANCHOR_KEY).copied())
            });
        let last_range = match stored.flatten() {
            Some((last, anchor)) if !last.is_empty() => {
                let found = log_offset(&retries.store, &topic, LETTER_QUEUE_ID, last.end - 1)?;
                let is_same_letter = match found {
                    Some(at) => at == anchor,
                    // The letter cannot be found, but it may just have been damaged, and left out when the queue was
                    // archived. So trust the ranges if its offset is still within the queue.
                    None => readable.contains(&(last.end - 1)),
                };
                is_same_letter.then_some(last)
            }
            _ => None,
        };
        Ok(Self {
            retries,
            topic,
            readable,
            last_range,
        })
    }

    /// The stored ranges that begin within `among`, and the last one that begins before it. Stored ranges may touch,
    /// but do not overlap.
    fn handled_near(&self, among: Range<i64>) -> Vec<Range<i64>> {
        let [start, end] = [among.start, among.end].map(|at| at.clamp(0, ANCHOR_KEY.into()) as i32);
        let near = |stored: &QueueOffsets| {
            let before = stored.range(..start).next_back();
            let within = stored.range(start..end.max(start));
            let all = before.into_iter().chain(within).map(decode_range);
            all.filter(|range| !range.is_empty()).collect()
        };
        let offsets = &self.retries.offsets;
        // Without `last_range`, any stored ranges are stale, and are ignored.
        let near = (self.last_range.as_ref())
            .and_then(|_| offsets.with_queues(HANDLED_GROUP, &self.topic, near));
        near.unwrap_or_default()
    }

    fn start_of_range_ending_at(&self, offset: i64) -> Option<i64> {
        let before = self.handled_near(offset..offset).pop()?;
        (before.end == offset).then_some(before.start)
    }

    pub(super) fn unhandled(&self, among: &Range<i64>) -> Vec<Range<i64>> {
        let among = among.start.max(self.readable.start)..among.end.min(self.readable.end);
        Ranges::from_iter(self.handled_near(among.clone())).gaps(among)
    }

    /// `new` must contain only unhandled letters. Returns the log offset up to which the change must become durable.
    ///
    /// Usually only the new ranges and the anchor are written. A new range is joined to a stored one that ends where it
    /// starts, but not to one that follows it: adding `5..7` to `0..5, 7..8, 9..10` gives
    /// `0..7, 7..8, 9..10`. *Compaction* instead deletes all entries, and writes the ranges again, merged and without
    /// the expired ones.
    fn mark_handled(self, new: Vec<Range<i64>>) -> Result<i64, Refusal> {
        let retries = self.retries;
        let mut new = Ranges::from_iter(new);
        let has_no_new_ranges = new.end() == 0;
        if has_no_new_ranges {
            return Ok(retries.log.writer()?.end());
        }
        let end = new
            .end()
            .max(self.last_range.as_ref().map_or(0, |last| last.end));
        // -1 matches no log offset.
        let anchor =
            log_offset(&retries.store, &self.topic, LETTER_QUEUE_ID, end - 1)?.unwrap_or(-1);
        // Compact if no stored range is valid, or if one has expired. Also compact if a new range fills the gap before
        // the last stored range. A bulk operation fills that gap last, so its touching ranges are merged only once.
        let has_expired = |range: &Range<i64>| range.end <= self.readable.start;
        let should_compact = (self.last_range.as_ref())
            .is_none_or(|last| new.contains(last.start - 1))
            || self
                .handled_near(0..self.readable.start)
                .iter()
                .any(has_expired);
        if should_compact {
            let all = self.handled_near(0..end).into_iter();
            all.filter(|range| !has_expired(range))
                .for_each(|range| new.insert(range));
        }
        let entry = |range: Range<i64>| {
            let joined_start = self
                .start_of_range_ending_at(range.start)
                .filter(|_| !should_compact);
            (joined_start.unwrap_or(range.start) as i32, range.end)
        };
        let mut changed: QueueOffsets = new.ranges().into_iter().map(entry).collect();
        changed.insert(ANCHOR_KEY, anchor);
        let mut writer = retries.log.writer()?;
        let delete_existing = should_compact.then(|| Change::OffsetsDeleted {
            group: HANDLED_GROUP.to_owned(),
            topic: Some(self.topic.clone()),
        });
        let max_queues = writer.max_queues_per_change();
        let offsets = offset_changes(&HANDLED_GROUP.into(), &self.topic, &changed, max_queues);
        writer.write(delete_existing.into_iter().chain(offsets))?;
        Ok(writer.end())
    }

    /// Refuses ranges that would leave the offset table more than half full, because consumer groups need the room. A
    /// range that extends a stored one needs no new entry.
    fn check_capacity(&self, ranges: &[Range<i64>]) -> Result<(), Refusal> {
        let needs_new_entry = |range: &&Range<i64>| {
            range.start > self.readable.start
                && self.start_of_range_ending_at(range.start).is_none()
        };
        let new_entries = ranges.iter().filter(needs_new_entry).count();
        let limit = self.retries.config.get().max_offsets;
        if new_entries > 0 && self.retries.offsets.len() + new_entries > limit / 2 {
            return Err(Refusal::error(format!(
                "each run of handled dead letters counts as an offset, and they may fill half of maxOffsets={limit}: \
                 handle the oldest dead letters first, or raise that key"
            )));
        }
        Ok(())
    }
}

pub(super) fn is_unhandled(retries: &Retries, group: &str, offset: i64) -> Result<bool, Refusal> {
    let topic = name::dlq_topic(group);
    if offset < first_unmoved(retries, &topic) {
        return Ok(false);
    }
    let last = retries
        .offsets
        .with_queues(HANDLED_GROUP, &topic, last_handled);
    // An offset beyond all stored ranges is unhandled, whether or not they are stale. This saves checking the anchor,
    // which may need a slow read from the archive while the caller holds the journal's lock.
    if last.flatten().is_none_or(|last| last.end <= offset) {
        return Ok(true);
    }
    Ok(!DeadLetterQueue::open(retries, topic)?
        .unhandled(&(offset..offset + 1))
        .is_empty())
}

/// Topic, queue id and queue offset of a message.
type MessagePosition<'p> = (&'p str, i32, i64);

impl Retries {
    /// Makes a message a dead letter. A caller that then writes a journal record need only wait for that record to be
    /// durable, because the record follows the letter in the log.
    pub(crate) fn dead_letter(
        &self,
        group: &str,
        position: MessagePosition<'_>,
        attempts: Attempts,
        why: &str,
    ) -> Result<PendingChange, Refusal> {
        // If the broker itself gives up on the message, `send_back` stores it even for a group without retry queues.
        if !attempts.is_given_up() {
            self.refuse_without_retry_queues(group)?;
        }
        self.send_back(&SendBack {
            // A negative level means a dead letter.
            delay_level: -1,
            error: Some(why),
            attempts,
            ..self.redelivery(group, position)?
        })
    }

    fn replay(&self, group: &str, position: MessagePosition<'_>) -> Result<PendingChange, Refusal> {
        self.refuse_without_retry_queues(group)?;
        self.send_back(&self.redelivery(group, position)?)
    }

    /// Builds a request that redelivers a message to a group after the shortest delay, however often it has failed.
    fn redelivery<'g>(
        &self,
        group: &'g str,
        (topic, queue_id, offset): MessagePosition<'g>,
    ) -> Result<SendBack<'g>, Refusal> {
        let gone = || Refusal::error(format!("{topic} has no message at offset {offset}"));
        Ok(SendBack {
            group,
            offset: log_offset(&self.store, topic, queue_id, offset)?.ok_or_else(gone)?,
            likely_topic: Some(topic),
            delay_level: 1,
            max_reconsume_times: Some(i32::MAX),
            unit_mode: false,
            error: None,
            attempts: Attempts::Fresh,
        })
    }

    /// For a group without retry queues, [`Retries::send_back`] would drop the message and report success.
    fn refuse_without_retry_queues(&self, group: &str) -> Result<(), Refusal> {
        let settings = self.groups.get(group);
        if settings.is_some_and(|settings| settings.retry_queue_nums <= 0) {
            return Err(Refusal::error(format!(
                "group {group} has no retry queues, so the message would be lost: give it one with `mqadmin group \
                 alter {group} --set retryQueueNums=1`"
            )));
        }
        Ok(())
    }

    /// Returns ranges of queue offsets.
    pub(crate) fn unhandled_letters(&self, group: &str) -> Result<Vec<Range<i64>>, Refusal> {
        let last_move = self.dead_letter_lock.lock();
        last_move.wait_for_copies(self)?;
        Ok(DeadLetterQueue::open(self, name::dlq_topic(group))?.unhandled(&(0..i64::MAX)))
    }

    pub(crate) fn is_unhandled_letter(&self, group: &str, offset: i64) -> Result<bool, Refusal> {
        is_unhandled(self, group, offset)
    }

    /// Refuses a replay if the group's connected members do not read its retry topic. Broadcast and pull consumers do
    /// not.
    fn check_members_read_retries(&self, group: &str) -> Result<(), Refusal> {
        let Some(online_group) = self.clients.group(group) else {
            return Ok(());
        };
        // POP consumers do get retries. The simple consumers of the gRPC SDKs use POP although they register as pull
        // consumers. They come through a proxy, so their address differs from the connection's peer.
        let uses_pop = || {
            let mut members = online_group.members.iter();
            members.any(|member| member.address != member.connection.peer())
                || online_group
                    .subscriptions
                    .keys()
                    .any(|topic| self.log.tables().consumes_by_pop(group, topic))
        };
        let way = if online_group.model == Some(MessageModel::Broadcasting) {
            "each get all messages"
        } else if online_group.consume_type == Some(ConsumeType::ConsumeActively) && !uses_pop() {
            "pull by themselves"
        } else {
            return Ok(());
        };
        Err(Refusal::error(format!(
            "the members of group {group} {way}, and do not read its retry topic: let one read {} instead",
            name::dlq_topic(group)
        )))
    }

    /// Replays or discards dead letters, and returns their number. Replayed copies are appended before the record that
    /// marks the letters as handled, so a crash or a failover may duplicate a replay but loses none.
    pub(crate) fn handle_letters(
        &self,
        header: &HandleDeadLettersRequest<'_>,
        rights: &Rights,
    ) -> Result<(PendingChange, i64), Refusal> {
        let durability = self.log.capture_durability();
        let requested = ranges_of(header.offsets)
            .ok_or_else(|| Refusal::error("offsets must be ascending ranges, such as 0..5,7..8"))?;
        // Fail early if this broker cannot write to the journal.
        drop(self.log.writer()?);
        let _guard = self.dead_letter_lock.lock();
        let letters = DeadLetterQueue::open(self, name::dlq_topic(header.group))?;
        let unhandled: Vec<_> = requested
            .iter()
            .flat_map(|range| letters.unhandled(range))
            .collect();
        let count = unhandled.iter().map(|range| range.end - range.start).sum();
        letters.check_capacity(&unhandled)?;
        // Dead letters come from several topics, so check the caller's rights for each.
        if !rights.is_admin() {
            for offset in unhandled.iter().cloned().flatten() {
                if let Some(letter) =
                    message_in_queue(&self.store, &letters.topic, LETTER_QUEUE_ID, offset)?
                {
                    rights.require(rights.on_message(AccessLevel::Consume, &letter))?;
                }
            }
        }
        let end = if header.replay {
            if count > MOST_REPLAYED {
                return Err(Refusal::error(format!(
                    "one request sends at most {MOST_REPLAYED} dead letters again, not {count}"
                )));
            }
            self.check_members_read_retries(header.group)?;
            self.is_replaying.store(true, Ordering::SeqCst);
            let replayed = self.replay_and_mark(header.group, letters, unhandled, count);
            self.is_replaying.store(false, Ordering::SeqCst);
            replayed?
        } else {
            letters.mark_handled(unhandled)?
        };
        Ok((durability.for_change_ending_at(end), count))
    }

    /// `count` is the number of letters in `offsets`. Returns the log offset at which the record that marks them as
    /// handled ends.
    fn replay_and_mark(
        &self,
        group: &str,
        letters: DeadLetterQueue<'_>,
        offsets: Vec<Range<i64>>,
        count: i64,
    ) -> Result<i64, Refusal> {
        let mut sent = Vec::new();
        for offset in offsets.iter().cloned().flatten() {
            if let Err(refusal) = self.replay(group, (&letters.topic, LETTER_QUEUE_ID, offset)) {
                // Mark the letters replayed so far, so that repeating the request does not duplicate them.
                let done = sent.len();
                letters.mark_handled(sent)?;
                if done == 0 {
                    return Err(refusal);
                }
                let remark = format!(
                    "{done} of {count} dead letters were sent again, and then: {}",
                    refusal.remark
                );
                return Err(Refusal {
                    remark: remark.into(),
                    ..refusal
                });
            }
            sent.push(offset..offset + 1);
        }
        letters.mark_handled(offsets)
    }
}
