//! Reads each record of the log once it is confirmed, and checks it against the model. Also checks that replicas have
//! equal tables.

use std::collections::BTreeMap;
use std::ops::Range;

use minimq_journal::{is_journal_record, moved_from};
use minimq_protocol::message::RecordRef;
use minimq_protocol::message::properties::{name as property, priority_of};
use minimq_protocol::name;
use minimq_store::PhysicalOffset;
use minimq_store::commit_log::scanner::LogScanner;

use super::dead_letters::LetterAudit;
use super::host::{Host, START_MS};
use super::low_watermarks::LowWatermarkAudit;
use super::model::{GROUPS, Model, Outcome, RemovalScope, number_of};
use super::tables::{assert_same, render_tables};
use crate::ha::epochs_of;
use crate::log::records::read_bytes;
use crate::services::Broker;
use crate::simulation::journal_records::changes_in;
use crate::state::Change;

#[derive(Default)]
pub(super) struct Audit {
    /// The log offset up to which records have been audited.
    position: i64,
    /// The offset range and bytes of the last audited record. Every later master must have the same record.
    last_record: Option<(Range<i64>, Vec<u8>)>,
    last_queue_offsets: BTreeMap<(String, i32), i64>,
    /// The tables' content after a journal record, keyed by the record's epoch and log offset. The offset alone is
    /// ambiguous, since a former master may have a different record there. The epoch is identified by its random nonce
    /// (`mark`), because a master whose disk was rolled back reuses an epoch number.
    tables: BTreeMap<(Option<u64>, i64), Vec<String>>,
    low_watermarks: LowWatermarkAudit,
    /// How often each message, by number, was stored in its destination topic.
    arrivals: BTreeMap<usize, usize>,
    dead_letters: BTreeMap<(&'static str, usize), DeadLetter>,
    pub(super) kept_letters: LetterAudit,
}

struct DeadLetter {
    log_offset: i64,
    attempts: i32,
}

impl Audit {
    pub(super) fn position(&self) -> i64 {
        self.position
    }

    /// Stops comparing the last record if the simulation has damaged it at log offset `at`.
    pub(super) fn record_damage(&mut self, at: i64) {
        self.last_record.take_if(|(range, _)| range.contains(&at));
    }

    /// Checks that the master still has the last audited record, unless it has expired. Then audits the new records
    /// below the log offset `confirmed` that have reached the consume queues.
    pub(super) fn read_log(&mut self, master: &Broker, confirmed: i64, model: &Model) {
        let log = master.store.log();
        if let Some((range, bytes)) = self
            .last_record
            .as_ref()
            .filter(|(range, _)| range.start >= log.min_offset().get())
        {
            let stored = read_bytes(&master.store, range.clone()).unwrap();
            assert!(
                stored.is_some_and(|stored| stored == bytes),
                "the master lacks the confirmed record at {range:?}"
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
            self.low_watermarks.process_record(record, &changes);
            self.check_queue_offsets(record, &changes);
            self.check_content(record, model);
            self.kept_letters.process_record(record, &changes);
            let at = record.physical_offset();
            self.last_record = Some((at..at + record.size() as i64, record.raw().to_vec()));
            Ok(())
        });
        scanned.unwrap();
        self.position = confirmed;
    }

    /// Describes the first message that must reach its topic and has not, if any. Panics if a message arrived although
    /// its recall or refusal was reported afterwards.
    pub(super) fn unmet_expectation(&self, model: &Model) -> Option<String> {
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

    /// Checks a stored message against the model: it must have been accepted, and must not be early, duplicated, or
    /// dead-lettered twice. Ignores records without a message number.
    fn check_content(&mut self, record: &RecordRef<'_>, model: &Model) {
        let Some(number) = number_of(record) else {
            return;
        };
        let (topic, log_offset) = (record.topic(), record.physical_offset());
        model.log_event(format!("message {number} is in {topic} at {log_offset}"));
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
            message.effective_sends > 0 || message.may_be_recalled,
            "message {number} was refused, and is stored"
        );
        if topic == message.topic {
            model.check_may_arrive(number);
            let arrivals = self.arrivals.entry(number).or_default();
            *arrivals += 1;
            assert!(
                *arrivals == 1
                    || *arrivals <= message.effective_sends && model.may_arrive_twice(message),
                "message {number} is in its topic twice: {message:?}"
            );
            // A delayed message that was acknowledged before its topic's deletion must not arrive after that deletion.
            // The store time is converted to simulation time, allowing for clock skew.
            let arrived_after_deletion = model.removals_since(topic, 0).any(|removal| {
                // A `promise` ends when the send was answered.
                let was_acknowledged_before = message
                    .promise
                    .as_ref()
                    .is_some_and(|promise| *promise.end() <= removal.started_ms);
                was_acknowledged_before
                    && removal.scope == RemovalScope::Everything
                    && removal.outcome == Outcome::Acknowledged
                    && removal.answered_ms
                        < Some(record.store_timestamp() - START_MS - model.clock_error_ms())
            });
            assert!(
                !arrived_after_deletion,
                "message {number} reaches its topic after the topic was deleted"
            );
        } else if let Some(group) = GROUPS
            .into_iter()
            .find(|group| name::group_of_dlq_topic(topic) == Some(group))
            && moved_from(record).is_none()
        {
            let attempts = record.reconsume_times();
            let earlier = self.dead_letters.insert(
                (group, number),
                DeadLetter {
                    log_offset,
                    attempts,
                },
            );
            // A second dead letter is allowed only if the first has expired, the group's dead letters were replayed,
            // this copy has more attempts (which looks like a replay), or the message itself arrived twice.
            let duplicates_earlier = earlier.is_some_and(|earlier| {
                earlier.log_offset >= model.expiry.log_offset && earlier.attempts >= attempts
            }) && !model.replayed.contains(group);
            assert!(
                !duplicates_earlier || self.arrivals[&number] > 1,
                "message {number} is a dead letter of {group} twice"
            );
        }
    }

    /// Checks that no queue offset is reused or skipped, unless the topic was deleted.
    fn check_queue_offsets(&mut self, record: &RecordRef<'_>, changes: &[Change]) {
        let queue = (record.topic().to_owned(), record.queue_id());
        let expected = self
            .last_queue_offsets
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
                self.last_queue_offsets.retain(|(name, _), _| name != topic);
            }
        }
    }

    /// Checks that a replica that has caught up knows each queue's next offset, even if all of the queue's messages
    /// have expired.
    fn compare_queue_ends(&self, host: &Host) {
        let Broker { store, log, .. } = &**host.broker();
        let has_applied_all =
            store.dispatcher().position().get() == self.position && !log.has_work();
        if log.end() != self.position || !has_applied_all {
            return;
        }
        for ((topic, queue_id), last) in &self.last_queue_offsets {
            let next = store.log_store().next_queue_offset(topic, *queue_id).get();
            assert_eq!(
                next,
                last + 1,
                "the next offset in queue {queue_id} of {topic} at {}",
                host.id
            );
        }
    }

    /// Checks that replicas that have applied the same confirmed records have the same tables.
    pub(super) fn compare_tables(&mut self, hosts: &[Host]) {
        for host in hosts.iter().filter(|host| host.is_up()) {
            let journal = &host.broker().log.journal;
            // Skip tables with changes that are not in the log. A former master keeps the offset commits that it could
            // no longer write, and similar progress, until it joins the next master.
            let has_unwritten_changes = journal.tables().offsets.has_unwritten()
                || journal.is_ahead_of_log()
                || journal.writer().is_ok_and(|writer| writer.has_buffered());
            // The tables must also be built from the journal with no record missing, and their last record must be
            // audited.
            let is_from_log =
                journal.is_source_of_tables() && journal.gap().is_none() && !has_unwritten_changes;
            let Some(at) = journal
                .last_record()
                .filter(|at| is_from_log && *at < self.position)
            else {
                continue;
            };
            self.compare_queue_ends(host);
            super::low_watermarks::check_queues(host.broker());
            let actual = render_tables(journal.tables());
            let epoch = epochs_of(&host.broker().store)
                .into_iter()
                .rev()
                .find(|epoch| epoch.start <= PhysicalOffset(at))
                .map(|epoch| epoch.mark);
            // The first replica seen at this record sets the expected content.
            let expected = self
                .tables
                .entry((epoch, at))
                .or_insert_with(|| actual.clone());
            assert_same(
                expected,
                &actual,
                &format!("the tables of {} after the record at {at}", host.id),
            );
        }
    }
}
