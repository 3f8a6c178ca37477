//! Reads each record of the log once, when it is confirmed, and holds it against the model. Compares the members with each other.

use std::collections::BTreeMap;
use std::ops::Range;

use minimq_protocol::message::RecordRef;
use minimq_protocol::name;
use minimq_protocol::properties::{name as property, priority_of};
use minimq_store::PhysicalOffset;
use minimq_store::commit_log::scanner::LogScanner;

use crate::log::journal::is_journal_record;
use crate::log::journal::record::changes_in;
use crate::log::records::read_bytes;
use crate::services::Broker;
use crate::state::Change;

use super::floors::FloorAudit;
use super::host::{Host, START_MS};
use super::model::{GROUPS, Model, Outcome, Reach, number_of};
use super::tables::{assert_same, content_of};

#[derive(Default)]
pub(super) struct Audit {
    /// The log is read up to here.
    position: i64,
    /// Place and bytes of the last record. Each later master must have them.
    last: Option<(Range<i64>, Vec<u8>)>,
    /// The last offset of each queue.
    queues: BTreeMap<(String, i32), i64>,
    /// The tables after the journal's record of an epoch at a log offset. A former master may have another record there. The epoch is
    /// given by its mark, because a master whose disk was rolled back uses a number again.
    tables: BTreeMap<(Option<u64>, i64), Vec<String>>,
    floors: FloorAudit,
    /// How often each message has reached its topic.
    arrivals: BTreeMap<usize, usize>,
    /// Each message's last dead letter in a group.
    letters: BTreeMap<(&'static str, usize), Letter>,
}

struct Letter {
    at: i64,
    attempts: i32,
}

impl Audit {
    pub(super) fn position(&self) -> i64 {
        self.position
    }

    /// A record that the simulation itself has damaged can no longer be compared.
    pub(super) fn note_damage(&mut self, at: i64) {
        self.last.take_if(|(place, _)| place.contains(&at));
    }

    pub(super) fn read_log(&mut self, master: &Broker, confirmed: i64, model: &Model) {
        let log = master.store.log();
        if let Some((place, bytes)) = self
            .last
            .as_ref()
            .filter(|(place, _)| place.start >= log.min_offset().get())
        {
            let own = read_bytes(&master.store, place.clone()).unwrap();
            assert!(
                own.is_some_and(|own| own == bytes),
                "the master lacks the confirmed record at {place:?}"
            );
        }
        let confirmed = master.store.dispatcher().position().get().min(confirmed);
        if confirmed <= self.position {
            return;
        }
        let mut scanner = LogScanner::over(log.clone(), self.position);
        let scanned = scanner.each(confirmed, |record| {
            let changes = if is_journal_record(record) {
                changes_in(record.body())
            } else {
                Vec::new()
            };
            self.floors.read(record, &changes);
            self.check_numbering(record, &changes);
            self.check_content(record, model);
            let at = record.physical_offset();
            self.last = Some((at..at + record.size() as i64, record.raw().to_vec()));
            Ok(())
        });
        scanned.unwrap();
        self.position = confirmed;
    }

    /// The first message that has to be in its topic, and is not. Also fails for one that has arrived before its recall or refusal.
    pub(super) fn missing(&self, model: &Model) -> Option<String> {
        self.arrivals
            .keys()
            .for_each(|number| model.check_may_arrive(*number));
        let mut messages = model.messages.iter().enumerate();
        let (number, message) = messages.find(|(number, message)| {
            !self.arrivals.contains_key(number) && model.must_arrive(message)
        })?;
        Some(format!(
            "message {number} never reaches its topic: {message:?}"
        ))
    }

    fn check_content(&mut self, record: &RecordRef<'_>, model: &Model) {
        let Some(number) = number_of(record) else {
            return;
        };
        let (topic, at) = (record.topic(), record.physical_offset());
        model.note(format!("message {number} is in {topic} at {at}"));
        let message = &model.messages[number];
        let priority = record
            .properties()
            .get(property::PRIORITY)
            .and_then(priority_of);
        assert_eq!(
            priority, message.priority,
            "the priority of message {number} in {topic}"
        );
        assert!(
            message.sends > 0 || message.may_be_recalled,
            "message {number} was refused, and is stored"
        );
        if topic == message.topic {
            model.check_may_arrive(number);
            let arrivals = self.arrivals.entry(number).or_default();
            *arrivals += 1;
            assert!(
                *arrivals == 1 || *arrivals <= message.sends && model.may_arrive_twice(message),
                "message {number} is in its topic twice: {message:?}"
            );
            let is_deleted = model.removals_since(topic, 0).any(|removal| {
                let is_older = message
                    .promise
                    .as_ref()
                    .is_some_and(|promise| *promise.end() <= removal.begun_ms);
                is_older
                    && removal.reach == Reach::Everything
                    && removal.outcome == Outcome::Acknowledged
                    && removal.answered_ms
                        < Some(record.store_timestamp() - START_MS - model.clock_error_ms())
            });
            assert!(
                !is_deleted,
                "message {number} reaches a later topic of its name"
            );
        } else if let Some(group) = GROUPS
            .into_iter()
            .find(|group| name::group_of_dlq_topic(topic) == Some(group))
        {
            let attempts = record.reconsume_times();
            let earlier = self
                .letters
                .insert((group, number), Letter { at, attempts });
            // A copy that has failed more often than its letter says looks like a replay.
            let has_open_letter = earlier.is_some_and(|earlier| {
                earlier.at >= model.expiry.log_offset && earlier.attempts >= attempts
            }) && !model.replayed.contains(group);
            assert!(
                !has_open_letter || self.arrivals[&number] > 1,
                "message {number} is a dead letter of {group} twice"
            );
        }
    }

    /// No offset is used again or skipped, unless the topic was deleted.
    fn check_numbering(&mut self, record: &RecordRef<'_>, changes: &[Change]) {
        let queue = (record.topic().to_owned(), record.queue_id());
        let expected = self
            .queues
            .insert(queue, record.queue_offset())
            .map_or(0, |last| last + 1);
        assert_eq!(
            record.queue_offset(),
            expected,
            "the offset in queue {} of {} at {}",
            record.queue_id(),
            record.topic(),
            record.physical_offset()
        );
        for change in changes {
            if let Change::TopicDeleted(_, topic) = change {
                self.queues.retain(|(name, _), _| name != topic);
            }
        }
    }

    /// A member with the whole log knows where each queue goes on, even if all of its messages have expired.
    fn compare_queue_ends(&self, host: &Host) {
        let Broker { store, log, .. } = &**host.broker();
        let has_applied_all =
            store.dispatcher().position().get() == self.position && !log.has_work();
        if log.end() != self.position || !has_applied_all {
            return;
        }
        for ((topic, queue_id), last) in &self.queues {
            let next = store.log_store().next_queue_offset(topic, *queue_id).get();
            assert_eq!(
                next,
                last + 1,
                "the next offset in queue {queue_id} of {topic} at {}",
                host.id
            );
        }
    }

    /// Members that have applied the same confirmed records have the same tables.
    pub(super) fn compare_tables(&mut self, hosts: &[Host]) {
        for host in hosts.iter().filter(|host| host.is_up()) {
            let journal = &host.broker().log.journal;
            // A former master keeps the commits that it could no longer write, and such progress until it joins the next master.
            let has_gathered = journal.tables().offsets.has_unwritten()
                || journal.is_ahead_of_log()
                || journal.writer().is_ok_and(|writer| writer.has_buffered());
            let is_from_log =
                journal.is_source_of_tables() && journal.gap().is_none() && !has_gathered;
            let Some(at) = journal
                .last_record()
                .filter(|at| is_from_log && *at < self.position)
            else {
                continue;
            };
            self.compare_queue_ends(host);
            super::floors::check_queues(host.broker());
            let own = content_of(journal.tables());
            let epochs = host.broker().store.log_store().epochs();
            let epochs = epochs.into_iter().flat_map(|own| own.epochs);
            let epoch = epochs
                .rev()
                .find(|epoch| epoch.start <= PhysicalOffset(at))
                .map(|epoch| epoch.mark);
            let known = self
                .tables
                .entry((epoch, at))
                .or_insert_with(|| own.clone());
            assert_same(
                known,
                &own,
                &format!("the tables of {} after the record at {at}", host.id),
            );
        }
    }
}
