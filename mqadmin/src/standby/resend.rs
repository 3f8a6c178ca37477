//! `standby resend`: sends the messages that only a lost site's store has to the site that has taken over.
//!
//! It sends what producers had sent. What the broker derived from that is left out, because the second site derives it
//! again: the journal, retries, dead letters, and the deliveries of timers. So is a timer that was recalled, and a
//! message that the second site has already.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use clap::Args;
use minimq_client::Message;
use minimq_common::acl::is_retry_or_dlq_topic;
use minimq_journal::{Change, Origin, Record, RecordKind, TIMERS_PER_BLOCK};
use minimq_ops::connection::context::Context;
use minimq_ops::failure::Failure;
use minimq_ops::operations::sending::PRODUCER_GROUP;
use minimq_ops::options::values::within;
use minimq_ops::output::report::Report;
use minimq_ops::output::{terminal, text};
use minimq_protocol::message::RecordRef;
use minimq_protocol::message::crc::body_crc;
use minimq_protocol::message::properties::name as property;
use minimq_protocol::message::timer::{added, stored_due_ms};
use minimq_protocol::name;
use minimq_store::RecoveryReport;
use minimq_store::verify::StoreReader;
use serde_json::json;

use super::present::{Candidate, find_present};
use crate::message::files::MessageSpec;
use crate::message::send::send_all;
use crate::message::send_input::{MessageSink, spawn_reader};
use crate::message::send_pipeline::{MessageOrigin, TopicSender};
use crate::store_files::{Store, damage_in, scan};
use crate::syntax::command::Outcome;

#[derive(Args)]
pub(crate) struct ResendArgs {
    #[command(flatten)]
    store: Store,
    /// The offset at which the standby has ended, as `standby promote --force` has printed it
    #[arg(long, value_parser = within(0..=i64::MAX))]
    from: i64,
    /// Only this topic
    #[arg(short, long)]
    topic: Option<String>,
}

/// Selects the producers' messages among the records of a log, from an offset on.
#[derive(Clone)]
struct Tail {
    from: i64,
    topic: Option<String>,
    /// The transactions that have begun in the tail and not ended, by the queue offset of their half message.
    open_transactions: BTreeSet<i64>,
}

impl Tail {
    /// The topic to which the record must be sent, if it must. Call it for each record, in order.
    fn destination<'r>(&mut self, record: &'r RecordRef<'_>) -> Option<&'r str> {
        if record.physical_offset() < self.from {
            return None;
        }
        let waits_for = || added(record.properties(), property::REAL_TOPIC);
        let topic = match (Origin::of(record), record.topic()) {
            (None, name::TIMER_TOPIC | name::SCHEDULE_TOPIC) => waits_for()?,
            (None, name::TRANS_HALF_TOPIC) => {
                if waits_for().is_some_and(|topic| self.includes(topic)) {
                    self.open_transactions.insert(record.queue_offset());
                }
                return None;
            }
            (None, topic) => topic,
            // The second site has the half message of an earlier transaction, and asks the producer about it. A
            // rollback's record is in a system topic.
            (Some(Origin::EndsTransaction(half)), topic) => {
                self.open_transactions.remove(&half).then_some(topic)?
            }
            (Some(_), _) => return None,
        };
        self.includes(topic).then_some(topic)
    }

    fn includes(&self, topic: &str) -> bool {
        let is_of_producers = !name::is_system_topic(topic)
            && !is_retry_or_dlq_topic(topic)
            && !topic.ends_with(&name::reply_topic(""));
        is_of_producers && self.topic.as_ref().is_none_or(|only| only == topic)
    }
}

/// Finds the tail's timers that have ended without a delivery: they were recalled, or their topic was deleted. The
/// journal says that a timer is done in any case, but after a delivery or a move only once the copy is in the log.
#[derive(Default)]
struct Timers {
    /// By the queue offset of a waiting timer's latest copy: the log offset of its first record.
    waiting: BTreeMap<i64, i64>,
    /// By the log offset of the first record.
    cancelled: BTreeSet<i64>,
}

impl Timers {
    /// Call it for each record, in order, with the result of `Tail::destination`.
    fn follow(&mut self, record: &RecordRef<'_>, destination: Option<&str>) {
        let is_timer = record.topic() == name::TIMER_TOPIC;
        let timer = match Origin::of(record) {
            None if is_timer => destination.map(|_| record.physical_offset()),
            Some(Origin::Timed(copied)) => self.waiting.remove(&copied).filter(|_| is_timer),
            Some(Origin::Journal) if !self.waiting.is_empty() => return self.cancel(record.body()),
            _ => None,
        };
        self.waiting
            .extend(timer.map(|timer| (record.queue_offset(), timer)));
    }

    fn cancel(&mut self, journal_record: &[u8]) {
        let record = Record::decode(journal_record);
        let record = record.filter(|record| record.header.kind == RecordKind::Changes);
        for change in record.into_iter().flat_map(|record| record.changes) {
            if let Change::TimersDone { blocks, bits } = change {
                let offsets = blocks.start * TIMERS_PER_BLOCK..blocks.end * TIMERS_PER_BLOCK;
                let is_done = |offset: &i64| bits >> (offset % TIMERS_PER_BLOCK) & 1 == 1;
                let waiting = self.waiting.range(offsets).map(|(offset, _)| *offset);
                for offset in Vec::from_iter(waiting.filter(is_done)) {
                    self.cancelled.extend(self.waiting.remove(&offset));
                }
            }
        }
    }
}

/// A timer keeps its due time. A delayed message waits for its level's whole time again, which only a broker knows.
fn message_of(record: &RecordRef<'_>, topic: &str) -> Result<(Message, MessageOrigin), Failure> {
    let mut spec = MessageSpec::of_record(record).map_err(|why| {
        let offset = record.physical_offset();
        Failure::Refused(format!("the record at offset {offset}: {why}"))
    })?;
    // By the id of its record, a repetition of the command also finds a message whose producer gave it none.
    spec.origin
        .id
        .get_or_insert_with(|| record.message_id().to_string());
    let real_queue = || added(record.properties(), property::REAL_QID)?.parse().ok();
    let mut due_ms = None;
    match record.topic() {
        name::TIMER_TOPIC => {
            (spec.origin.queue_id, due_ms) = (real_queue(), stored_due_ms(record.properties()));
        }
        // Queue 0 holds delay level 1.
        name::SCHEDULE_TOPIC => {
            (spec.origin.queue_id, spec.delay_level) = (real_queue(), record.queue_id() + 1);
        }
        _ => {}
    }
    let (origin, message) = (spec.origin.clone(), spec.into_message(topic));
    Ok(match due_ms {
        Some(due_ms) => {
            let since_1970 = std::time::Duration::from_millis(due_ms.unsigned_abs());
            (
                message.deliver_at(std::time::UNIX_EPOCH + since_1970),
                origin,
            )
        }
        None => (message, origin),
    })
}

/// What a first reading of the log has found.
struct Survey {
    /// The messages to send, unless the second site has them.
    candidates: Vec<Candidate>,
    open_transactions: usize,
    log: RecoveryReport,
}

/// Checks every message, so that nothing is sent unless all can be.
fn survey(reader: &StoreReader, mut tail: Tail) -> Result<Survey, Failure> {
    let mut candidates = Vec::new();
    let mut timers = Timers::default();
    let log = scan(reader, |record| {
        let start = record.physical_offset();
        if (start + 1..start + record.size() as i64).contains(&tail.from) {
            return Err(Failure::Refused(format!(
                "--from lies inside the record at offset {start}: give the offset that the promotion has printed"
            )));
        }
        let destination = tail.destination(record);
        timers.follow(record, destination);
        if let Some(topic) = destination {
            let (message, origin) = message_of(record, topic)?;
            candidates.push(Candidate {
                log_offset: start,
                topic: topic.to_owned(),
                waits_in: [name::TIMER_TOPIC, name::SCHEDULE_TOPIC]
                    .into_iter()
                    .find(|waits_in| *waits_in == record.topic()),
                id: origin.id.unwrap_or_default(),
                born_ms: record.born_timestamp(),
                body_crc: body_crc(message.body()),
            });
        }
        Ok(ControlFlow::Continue(()))
    })?;
    let log = log.expect("nothing has stopped the scan");
    if log.end.get() < tail.from {
        return Err(Failure::Refused(format!(
            "this store ends at offset {}, before --from: check that offset, or take the store of another node",
            log.end.get()
        )));
    }
    candidates.retain(|candidate| !timers.cancelled.contains(&candidate.log_offset));
    if let Some(topic) = tail.topic.filter(|_| candidates.is_empty()) {
        return Err(Failure::NotFound(format!(
            "this store has no message for {topic} after --from: `--dry-run` without --topic lists the topics"
        )));
    }
    Ok(Survey {
        candidates,
        open_transactions: tail.open_transactions.len(),
        log,
    })
}

pub(crate) async fn resend(cx: &Context, args: &ResendArgs) -> Outcome {
    let reader = args.store.open()?;
    let mut tail = Tail {
        from: args.from,
        topic: args.topic.clone(),
        open_transactions: BTreeSet::new(),
    };
    let found = survey(&reader, tail.clone())?;
    let present = find_present(cx, &found.candidates).await?;
    let (mut wanted, mut counts_by_topic) = (BTreeSet::new(), BTreeMap::<String, u64>::new());
    for candidate in found.candidates {
        if !present.contains(&candidate.log_offset) {
            wanted.insert(candidate.log_offset);
            *counts_by_topic.entry(candidate.topic).or_default() += 1;
        }
    }
    let total = wanted.len() as u64;
    let counts = (counts_by_topic.iter()).map(|(topic, count)| format!("{count} for {topic}"));
    let mut effect = format!(
        "The store has {} that this site lacks",
        text::count(total, "message")
    );
    if total > 0 {
        effect += &format!(": {}", Vec::from_iter(counts).join(", "));
    }
    let present_line = (!present.is_empty()).then(|| {
        let messages = text::count_as(present.len(), "message is", "messages are");
        format!("{messages} here already, and left out.")
    });
    let undecided = (found.open_transactions > 0).then(|| {
        let transactions = text::count_as(found.open_transactions, "transaction", "transactions");
        format!(
            "{transactions} had not ended, and cannot be sent: `storeDump` shows the half messages"
        )
    });
    let report =
        Report::new(json!({ "topics": counts_by_topic, "present": present.len(), "sent": 0 }))
            .line(format!("{effect}."))
            .lines(present_line)
            .with_effect(effect)
            .with_warnings(undecided)
            .with_failures(damage_in(&found.log, args.from));
    if cx.dry_run {
        return Ok(report);
    }

    let set = args.store.set_name();
    let messages = spawn_reader(move |sink: &MessageSink| {
        let scanned = scan(&reader, |record| {
            let is_wanted = wanted.contains(&record.physical_offset());
            let Some(topic) = tail.destination(record).filter(|_| is_wanted) else {
                return Ok(ControlFlow::Continue(()));
            };
            let (message, mut origin) = message_of(record, topic)?;
            origin.broker.clone_from(&set);
            Ok(match sink.blocking_send(Ok((message, origin))) {
                Ok(()) => ControlFlow::Continue(()),
                Err(_) => ControlFlow::Break(()),
            })
        });
        scanned.map(drop)
    });
    let producer = cx.client.producer(PRODUCER_GROUP).build().await?;
    let bar = terminal::bar("{bar:40} {human_pos} of {human_len} messages sent");
    bar.set_length(total);
    let speed = Default::default();
    let sender = TopicSender::new(cx, &producer, &speed);
    let summary = send_all(messages, sender, &bar).await;
    bar.finish_and_clear();
    producer.shutdown().await;
    let mut summary = summary?;
    summary.fail_if_nothing_is_sent()?;
    let to_repeat =
        (summary.sent < total).then(|| "repeat the command to send the rest".to_owned());
    Ok(report
        .with_field("sent", summary.sent.into())
        .line(format!(
            "{} sent.",
            text::count_as(summary.sent, "message is", "messages are")
        ))
        .lines(summary.duplicates_line())
        .with_failures(summary.into_failures().chain(to_repeat)))
}
