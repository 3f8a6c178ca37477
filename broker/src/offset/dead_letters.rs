//! Which dead letters of a group are not handled yet (code 31005), and handling them (code 31006).
//!
//! The handled ones are ranges of queue offsets. The offset table keeps them under a reserved group, with the start of a range in the
//! place of a queue id and its end as the offset. So they are replicated, outlive the log's files, and go with their topic.

use std::ops::Range;
use std::sync::Arc;

use minimq_protocol::body::{ConsumeType, MessageModel};
use minimq_protocol::code::request;
use minimq_protocol::header::{
    ConsumerSendMsgBackRequest, GetDeadLettersRequest, HandleDeadLettersRequest,
    HandleDeadLettersResponse, LAST_ERROR, MOST_REPLAYED, ranges_of, ranges_text,
};
use minimq_protocol::{Command, name, version};
use minimq_store::Blocking;
use minimq_store::consume_queue::entry::entries;

use crate::broker::Broker;
use crate::journal::{Change, offset_changes};
use crate::ranges::Ranges;
use crate::request::{Done, Handled, Refusal, success};
use crate::send::{Attempts, send_again};

use super::Queues;

/// The reserved group.
pub(crate) const HANDLED_GROUP: &str = "CID_RMQ_SYS_MINIMQ_HANDLED";
/// In the place of a queue id: the log offset of the last handled letter. A queue whose messages have all expired may begin at 0
/// again, and the old ranges must not hide its new letters.
const ANCHOR: i32 = i32::MAX;

/// The dead letters of one group. A request reads only the ranges near its letters, so that a long job takes linear time.
struct Letters<'b> {
    broker: &'b Broker,
    topic: String,
    /// The offsets that the queue still has.
    kept: Range<i64>,
    /// The last handled range. `None`: what is stored belongs to letters that are gone.
    last: Option<Range<i64>>,
}

fn run((start, end): (&i32, &i64)) -> Range<i64> {
    i64::from(*start)..*end
}

impl<'b> Letters<'b> {
    fn of(broker: &'b Broker, group: &str) -> Result<Self, Refusal> {
        let (topic, reader) = (name::dlq_topic(group), broker.store.reader());
        let end = reader.max_offset(&topic, 0).get().min(ANCHOR.into());
        let kept = reader.min_offset(&topic, 0).get().max(0)..end;
        let stored = broker.offsets.look(HANDLED_GROUP, &topic, |stored| {
            let last = stored.range(..ANCHOR).next_back().map(run);
            last.zip(stored.get(&ANCHOR).copied())
        });
        let last = match stored.flatten() {
            Some((last, anchor)) if !last.is_empty() => {
                (broker.log_offset(&topic, 0, last.end - 1)? == Some(anchor)).then_some(last)
            }
            _ => None,
        };
        Ok(Self {
            broker,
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
        let offsets = &self.broker.offsets;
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
        let (broker, mut new) = (self.broker, Ranges::from_iter(new));
        if new.end() == 0 {
            return Ok(broker.journal_writer()?.end());
        }
        let end = new.end().max(self.last.as_ref().map_or(0, |last| last.end));
        let anchor = broker.log_offset(&self.topic, 0, end - 1)?.unwrap_or(-1);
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
        let mut writer = broker.journal_writer()?;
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
        let (new, limit) = (
            ranges.iter().filter(is_new).count(),
            self.broker.config.get().max_offsets,
        );
        if new > 0 && self.broker.offsets.len() + new > limit / 2 {
            return Err(Refusal::error(format!(
                "each run of handled dead letters counts as an offset, and they may fill half of maxOffsets={limit}: handle the \
                 oldest dead letters first, or raise that key"
            )));
        }
        Ok(())
    }
}

/// Whether a group's letter at this queue offset is kept and not handled.
pub(super) fn is_open(broker: &Broker, group: &str, offset: i64) -> Result<bool, Refusal> {
    Ok(!Letters::of(broker, group)?
        .open(&(offset..offset + 1))
        .is_empty())
}

impl Broker {
    /// Where in the log a message of a queue is.
    pub(super) fn log_offset(
        &self,
        topic: &str,
        queue_id: i32,
        offset: i64,
    ) -> Result<Option<i64>, Refusal> {
        let queue = self.store.queues().get(topic, queue_id);
        let Some(queue) =
            queue.filter(|queue| (queue.min_offset()..queue.max_offset()).contains(&offset))
        else {
            return Ok(None);
        };
        let mut bytes = Vec::new();
        queue
            .read(offset, 1, &mut bytes, Blocking::Allowed)
            .map_err(|error| Refusal::error(format!("{topic} cannot be read: {error}")))?;
        Ok(entries(&bytes).next().map(|entry| entry.physical_offset))
    }
}

/// Where a copy of a message goes.
#[derive(Clone, Copy)]
pub(crate) enum Copy<'c> {
    ToGroup,
    DeadLetter {
        why: &'c str,
    },
    /// A dead letter that the broker makes by itself, after so many attempts.
    Exhausted {
        why: &'c str,
        attempts: i32,
    },
}

/// Copies a message as if a consumer had sent it back. The copy is durable when a later record of the journal is.
pub(crate) fn copy(
    broker: &Arc<Broker>,
    group: &str,
    (topic, queue_id, offset): (&str, i32, i64),
    kind: Copy<'_>,
) -> Result<Done, Refusal> {
    // Code 36 drops the messages of such a group, and answers with success.
    let has_no_queues = broker
        .groups
        .get(group)
        .is_some_and(|settings| settings.retry_queue_nums <= 0);
    if has_no_queues && !matches!(kind, Copy::Exhausted { .. }) {
        return Err(Refusal::error(format!(
            "group {group} has no retry queues, so the message would be lost: give it one with `mqadmin updateSubGroup --patch -q 1`"
        )));
    }
    let gone = || Refusal::error(format!("{topic} has no message at offset {offset}"));
    let header = ConsumerSendMsgBackRequest {
        offset: broker
            .log_offset(topic, queue_id, offset)?
            .ok_or_else(gone)?,
        group,
        delay_level: match kind {
            Copy::ToGroup => 1,
            Copy::DeadLetter { .. } | Copy::Exhausted { .. } => -1,
        },
        origin_msg_id: None,
        origin_topic: None,
        unit_mode: false,
        max_reconsume_times: Some(i32::MAX),
        bname: None,
    };
    let mut request = Command::request_with(request::CONSUMER_SEND_MSG_BACK, &header);
    request.version = version::CURRENT;
    let attempts = match kind {
        Copy::ToGroup => Attempts::AsBefore,
        Copy::DeadLetter { .. } => Attempts::OneMore,
        Copy::Exhausted { attempts, .. } => Attempts::Exhausted(attempts),
    };
    if let Copy::DeadLetter { why } | Copy::Exhausted { why, .. } = kind {
        request = request.with_ext(LAST_ERROR, why);
    }
    send_again(broker, &request, attempts)
}

/// Code 31005.
pub(crate) fn dead_letters(broker: &Arc<Broker>, request: &Command) -> Handled {
    let header: GetDeadLettersRequest<'_> = request.header()?;
    let _turn = broker.remedy_turn.lock();
    let open = Letters::of(broker, header.group)?.open(&(0..i64::MAX));
    Ok(success(request).with_body(ranges_text(&open)))
}

/// Refuses a replay that the running members of a group would not get.
fn check_members(broker: &Broker, group: &str) -> Result<(), Refusal> {
    let Some(running) = broker.clients.group(group) else {
        return Ok(());
    };
    // The simple consumers of the SDKs are of the type that pulls, but they receive. Their addresses are not the proxy's.
    let receives = || {
        let mut members = running.members.iter();
        members.any(|member| member.address != member.connection.peer())
            || running
                .subscriptions
                .keys()
                .any(|topic| broker.receives(group, topic))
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

/// Code 31006. The copies come before the record that they were made, so a crash or a failover repeats letters and loses none.
pub(crate) fn handle_dead_letters(
    broker: &Arc<Broker>,
    request: &Command,
) -> Result<Done, Refusal> {
    let durability = broker.begin_change();
    let header: HandleDeadLettersRequest<'_> = request.header()?;
    let wanted = ranges_of(header.offsets)
        .ok_or_else(|| Refusal::error("offsets must be ascending ranges, such as 0..5,7..8"))?;
    drop(broker.journal_writer()?);
    let _turn = broker.remedy_turn.lock();
    let letters = Letters::of(broker, header.group)?;
    let open: Vec<_> = wanted.iter().flat_map(|one| letters.open(one)).collect();
    let count = open.iter().map(|one| one.end - one.start).sum();
    letters.check_room(&open)?;
    if header.replay {
        if count > MOST_REPLAYED {
            return Err(Refusal::error(format!(
                "one request sends at most {MOST_REPLAYED} dead letters again, not {count}"
            )));
        }
        check_members(broker, header.group)?;
        let mut sent = Vec::new();
        for offset in open.iter().cloned().flatten() {
            let place = (&*letters.topic, 0, offset);
            if let Err(refusal) = copy(broker, header.group, place, Copy::ToGroup) {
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
    let answer = success(request).with_header(&HandleDeadLettersResponse { count });
    Ok(Done::when(durability, letters.add(open)?, answer))
}
