//! Which dead letters of a group are not handled yet, and handling them.
//!
//! The handled ones are ranges of queue offsets. The offset table keeps them under a reserved group, with the start of a range in the
//! place of a queue id and its end as the offset. So they are replicated, outlive the log's files, and go with their topic.

use std::ops::Range;

use minimq_common::acl::internal::{AccessLevel, Rights};
use minimq_protocol::body::{ConsumeType, MessageModel};
use minimq_protocol::header::{HandleDeadLettersRequest, MOST_REPLAYED, ranges_of};
use minimq_protocol::name;

use crate::base::Refusal;
use crate::log::PendingChange;
use crate::log::records::{log_offset, message_in_queue};
use crate::state::{Change, HANDLED_GROUP, Queues, Ranges, offset_changes};

use super::Retries;
use super::back::{Attempts, SendBack};

/// In the place of a queue id: the log offset of the last handled letter. A queue whose messages have all expired may begin at 0
/// again, and the old ranges must not hide its new letters.
const ANCHOR: i32 = i32::MAX;

/// The dead letters of one group. A request reads only the ranges near its letters, so that a long job takes linear time.
struct Letters<'b> {
    retries: &'b Retries,
    topic: String,
    /// The offsets that the queue still has.
    kept: Range<i64>,
    /// The last handled range. `None`: what is stored belongs to letters that are gone.
    last: Option<Range<i64>>,
}

fn run((start, end): (&i32, &i64)) -> Range<i64> {
    i64::from(*start)..*end
}

fn last_handled(stored: &Queues) -> Option<Range<i64>> {
    stored.range(..ANCHOR).next_back().map(run)
}

impl<'b> Letters<'b> {
    fn of(retries: &'b Retries, group: &str) -> Result<Self, Refusal> {
        let topic = name::dlq_topic(group);
        let reader = retries.store.reader();
        let end = reader.max_offset(&topic, 0).get().min(ANCHOR.into());
        let kept = reader.min_offset(&topic, 0).get().max(0)..end;
        let stored = retries.offsets.look(HANDLED_GROUP, &topic, |stored| {
            last_handled(stored).zip(stored.get(&ANCHOR).copied())
        });
        let last = match stored.flatten() {
            Some((last, anchor)) if !last.is_empty() => {
                let is_same_letter = match log_offset(&retries.store, &topic, 0, last.end - 1)? {
                    Some(at) => at == anchor,
                    // The archive has a hole where a letter was damaged.
                    None => kept.contains(&(last.end - 1)),
                };
                is_same_letter.then_some(last)
            }
            _ => None,
        };
        Ok(Self {
            retries,
            topic,
            kept,
            last,
        })
    }

    /// The stored ranges that begin among these offsets, and the one before them. Stored ranges may touch, but do not overlap.
    fn near(&self, among: Range<i64>) -> Vec<Range<i64>> {
        let [start, end] = [among.start, among.end].map(|at| at.clamp(0, ANCHOR.into()) as i32);
        let near = |stored: &Queues| {
            let before = stored.range(..start).next_back();
            let within = stored.range(start..end.max(start));
            let all = before.into_iter().chain(within).map(run);
            all.filter(|one| !one.is_empty()).collect()
        };
        let offsets = &self.retries.offsets;
        let near =
            (self.last.as_ref()).and_then(|_| offsets.look(HANDLED_GROUP, &self.topic, near));
        near.unwrap_or_default()
    }

    /// The start of the stored range that ends at this offset.
    fn continued(&self, offset: i64) -> Option<i64> {
        let before = self.near(offset..offset).pop()?;
        (before.end == offset).then_some(before.start)
    }

    /// The letters among these offsets that are not handled.
    fn open(&self, among: &Range<i64>) -> Vec<Range<i64>> {
        let among = among.start.max(self.kept.start)..among.end.min(self.kept.end);
        Ranges::from_iter(self.near(among.clone())).gaps(among)
    }

    /// Records these open letters as handled. Returns the end of the journal.
    fn add(self, new: Vec<Range<i64>>) -> Result<i64, Refusal> {
        let retries = self.retries;
        let mut new = Ranges::from_iter(new);
        if new.end() == 0 {
            return Ok(retries.log.writer()?.end());
        }
        let end = new.end().max(self.last.as_ref().map_or(0, |last| last.end));
        let anchor = log_offset(&retries.store, &self.topic, 0, end - 1)?.unwrap_or(-1);
        // Ranges are merged and dropped when the last gap closes, which ends a job, and when some have expired.
        let has_expired = |one: &Range<i64>| one.end <= self.kept.start;
        let is_rewritten = (self.last.as_ref()).is_none_or(|last| new.contains(last.start - 1))
            || self.near(0..self.kept.start).iter().any(has_expired);
        if is_rewritten {
            let all = self.near(0..end).into_iter();
            all.filter(|one| !has_expired(one))
                .for_each(|one| new.insert(one));
        }
        let entry = |one: Range<i64>| {
            let before = self.continued(one.start).filter(|_| !is_rewritten);
            (before.unwrap_or(one.start) as i32, one.end)
        };
        let mut changed: Queues = new.ranges().into_iter().map(entry).collect();
        changed.insert(ANCHOR, anchor);
        let mut writer = retries.log.writer()?;
        let earlier = is_rewritten.then(|| Change::OffsetsDeleted {
            group: HANDLED_GROUP.to_owned(),
            topic: Some(self.topic.clone()),
        });
        let most = writer.most_queues();
        let offsets = offset_changes(&HANDLED_GROUP.into(), &self.topic, &changed, most);
        writer.write(earlier.into_iter().chain(offsets))?;
        Ok(writer.end())
    }

    /// Refuses ranges that would take the room of the groups' offsets. One that continues another takes none.
    fn check_room(&self, ranges: &[Range<i64>]) -> Result<(), Refusal> {
        let is_new =
            |one: &&Range<i64>| one.start > self.kept.start && self.continued(one.start).is_none();
        let new = ranges.iter().filter(is_new).count();
        let limit = self.retries.config.get().max_offsets;
        if new > 0 && self.retries.offsets.len() + new > limit / 2 {
            return Err(Refusal::error(format!(
                "each run of handled dead letters counts as an offset, and they may fill half of maxOffsets={limit}: handle the \
                 oldest dead letters first, or raise that key"
            )));
        }
        Ok(())
    }
}

/// Whether a group's letter at this offset of the local queue is not handled.
pub(super) fn is_open(retries: &Retries, group: &str, offset: i64) -> Result<bool, Refusal> {
    let topic = name::dlq_topic(group);
    let last = retries.offsets.look(HANDLED_GROUP, &topic, last_handled);
    // The last handled letter may be archived, and the caller holds the journal's lock.
    if last.flatten().is_none_or(|last| last.end <= offset) {
        return Ok(true);
    }
    Ok(!Letters::of(retries, group)?
        .open(&(offset..offset + 1))
        .is_empty())
}

/// Topic, queue id and queue offset of a message.
type Place<'p> = (&'p str, i32, i64);

impl Retries {
    /// Makes a message a dead letter of a group. The letter is also durable when a later record of the journal is.
    pub(crate) fn dead_letter(
        &self,
        group: &str,
        place: Place<'_>,
        attempts: Attempts,
        why: &str,
    ) -> Result<PendingChange, Refusal> {
        if !attempts.is_given_up() {
            self.refuse_without_retry_queues(group)?;
        }
        self.send_back(&SendBack {
            delay_level: -1,
            error: Some(why),
            attempts,
            ..self.redelivery(group, place)?
        })
    }

    /// Gives a dead letter to its group again.
    fn replay(&self, group: &str, place: Place<'_>) -> Result<PendingChange, Refusal> {
        self.refuse_without_retry_queues(group)?;
        self.send_back(&self.redelivery(group, place)?)
    }

    /// What gives a message to a group again after the shortest delay, however often it has failed.
    fn redelivery<'g>(
        &self,
        group: &'g str,
        (topic, queue_id, offset): Place<'g>,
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
            attempts: Attempts::AsBefore,
        })
    }

    /// [`Retries::send_back`] drops the messages of such a group, and succeeds.
    fn refuse_without_retry_queues(&self, group: &str) -> Result<(), Refusal> {
        let settings = self.groups.get(group);
        if settings.is_some_and(|settings| settings.retry_queue_nums <= 0) {
            return Err(Refusal::error(format!(
                "group {group} has no retry queues, so the message would be lost: give it one with `mqadmin group alter {group} --set retryQueueNums=1`"
            )));
        }
        Ok(())
    }

    /// The queue offsets of a group's letters that are not handled.
    pub(crate) fn open_letters(&self, group: &str) -> Result<Vec<Range<i64>>, Refusal> {
        let _turn = self.dead_letter_lock.lock();
        Ok(Letters::of(self, group)?.open(&(0..i64::MAX)))
    }

    /// See [`is_open`].
    pub(crate) fn is_open_letter(&self, group: &str, offset: i64) -> Result<bool, Refusal> {
        is_open(self, group, offset)
    }

    /// Refuses a replay that the running members of a group would not get.
    fn check_members(&self, group: &str) -> Result<(), Refusal> {
        let Some(running) = self.clients.group(group) else {
            return Ok(());
        };
        // The simple consumers of the SDKs are of the type that pulls, but they receive. Their addresses are not the proxy's.
        let receives = || {
            let mut members = running.members.iter();
            members.any(|member| member.address != member.connection.peer())
                || running
                    .subscriptions
                    .keys()
                    .any(|topic| self.log.tables().receives(group, topic))
        };
        let way = if running.model == Some(MessageModel::Broadcasting) {
            "each get all messages"
        } else if running.consume_type == Some(ConsumeType::ConsumeActively) && !receives() {
            "pull by themselves"
        } else {
            return Ok(());
        };
        Err(Refusal::error(format!(
            "the members of group {group} {way}, and do not read its retry topic: let one read {} instead",
            name::dlq_topic(group)
        )))
    }

    /// Replays or drops letters, and also returns their number. The copies come before the record that they were made, so a crash or a
    /// failover repeats letters and loses none.
    pub(crate) fn handle_letters(
        &self,
        header: &HandleDeadLettersRequest<'_>,
        rights: &Rights,
    ) -> Result<(PendingChange, i64), Refusal> {
        let durability = self.log.begin_change();
        let wanted = ranges_of(header.offsets)
            .ok_or_else(|| Refusal::error("offsets must be ascending ranges, such as 0..5,7..8"))?;
        drop(self.log.writer()?);
        let _turn = self.dead_letter_lock.lock();
        let letters = Letters::of(self, header.group)?;
        let open: Vec<_> = wanted.iter().flat_map(|one| letters.open(one)).collect();
        let count = open.iter().map(|one| one.end - one.start).sum();
        letters.check_room(&open)?;
        if !rights.is_admin() {
            for offset in open.iter().cloned().flatten() {
                if let Some(letter) = message_in_queue(&self.store, &letters.topic, 0, offset)? {
                    rights.require(rights.on_message(AccessLevel::Consume, &letter))?;
                }
            }
        }
        if header.replay {
            if count > MOST_REPLAYED {
                return Err(Refusal::error(format!(
                    "one request sends at most {MOST_REPLAYED} dead letters again, not {count}"
                )));
            }
            self.check_members(header.group)?;
            let mut sent = Vec::new();
            for offset in open.iter().cloned().flatten() {
                let place = (&*letters.topic, 0, offset);
                if let Err(refusal) = self.replay(header.group, place) {
                    let done = sent.len();
                    letters.add(sent)?;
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
        }
        Ok((durability.until(letters.add(open)?), count))
    }
}
