//! Reads each record of the log once, when it is confirmed, and compares the members with each other.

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
use crate::state::{Change, Tables};

use super::host::Host;
use super::model::{GROUPS, Model, Outcome, RETRIES, TOPICS, number_of};

#[derive(Default)]
pub(super) struct Audit {
    /// The log is read up to here.
    position: i64,
    /// Place and bytes of the last record. Each later master must have them.
    last: Option<(Range<i64>, Vec<u8>)>,
    /// The last offset of each queue.
    queues: BTreeMap<(String, i32), i64>,
    /// The tables after the journal's record of an epoch at a log offset. A former master may have another record there.
    tables: BTreeMap<(Option<i64>, i64), Vec<String>>,
}

/// The content of the tables, in a form that is equal on all members.
pub(super) fn content_of(tables: &Tables) -> Vec<String> {
    let text = |change| match change {
        // Renewals are not in the journal.
        Change::Lock {
            group,
            queue,
            holder,
            ..
        } => format!("{group} {queue:?} {holder:?}"),
        change => format!("{change:?}"),
    };
    let mut content: Vec<String> = tables
        .snapshot(usize::MAX, usize::MAX)
        .flatten()
        .map(text)
        .collect();
    content.sort();
    content
}

/// Fails with the lines that only one of the two has.
pub(super) fn assert_same(one: &[String], other: &[String], what: &str) {
    let only = |own: &[String], others: &[String]| -> Vec<String> {
        own.iter()
            .filter(|line| !others.contains(line))
            .cloned()
            .collect()
    };
    assert!(
        one == other,
        "{what}: {:#?} against {:#?}",
        only(one, other),
        only(other, one)
    );
}

impl Audit {
    pub(super) fn position(&self) -> i64 {
        self.position
    }

    pub(super) fn read_log(&mut self, master: &Broker, model: &mut Model) {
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
        let confirmed = master
            .store
            .dispatcher()
            .position()
            .min(log.dispatch_limit())
            .get();
        if confirmed <= self.position {
            return;
        }
        let mut scanner = LogScanner::over(log.clone(), self.position);
        let scanned = scanner.each(confirmed, |record| {
            model.floors.read(record);
            self.check_numbering(record);
            check_content(record, model);
            let at = record.physical_offset();
            self.last = Some((at..at + record.size() as i64, record.raw().to_vec()));
            Ok(())
        });
        scanned.unwrap();
        self.position = confirmed;
    }

    /// No offset is used again or skipped, unless the topic was deleted.
    fn check_numbering(&mut self, record: &RecordRef<'_>) {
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
        for topic in deleted_topics(record) {
            self.queues.retain(|(name, _), _| *name != topic);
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
                || journal.writer().is_ok_and(|writer| writer.has_gathered());
            let is_from_log = journal.is_source() && journal.gap().is_none() && !has_gathered;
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
            let epoch = epochs.map(|own| own.last_epoch(PhysicalOffset(at + 1)));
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

fn deleted_topics(record: &RecordRef<'_>) -> Vec<String> {
    let changes = if is_journal_record(record) {
        changes_in(record.body())
    } else {
        Vec::new()
    };
    let deleted = |change| match change {
        Change::TopicDeleted(_, topic) => Some(topic),
        _ => None,
    };
    changes.into_iter().filter_map(deleted).collect()
}

fn check_content(record: &RecordRef<'_>, model: &mut Model) {
    for topic in deleted_topics(record) {
        let topic = TOPICS.into_iter().find(|known| *known == topic).unwrap();
        *model.deletions.entry(topic).or_default() += 1;
    }
    let Some(number) = number_of(record) else {
        return;
    };
    let at = record.physical_offset();
    model.note(format!("message {number} is in {} at {at}", record.topic()));
    let deletions = model.deletions_of(model.messages[number].topic);
    let message = &mut model.messages[number];
    assert_ne!(
        message.sent,
        Outcome::Refused,
        "message {number} was refused, and is stored"
    );
    assert_eq!(
        record
            .properties()
            .get(property::PRIORITY)
            .and_then(priority_of),
        message.priority,
        "the priority of message {number} in {}",
        record.topic()
    );
    if message.stored_in.is_none() && message.delay_ms > 0 {
        message.due_ms = record.store_timestamp() + message.delay_ms;
    }
    let stored_in = *message.stored_in.get_or_insert(deletions);
    let group_of = |topic_of: fn(&str) -> String| {
        GROUPS
            .into_iter()
            .find(|group| topic_of(group) == record.topic())
    };
    if record.topic() == message.topic {
        assert_eq!(
            message.arrived_at.replace(at),
            None,
            "message {number} is in its topic twice"
        );
        assert_eq!(
            stored_in, deletions,
            "message {number} reaches a later topic of its name"
        );
        assert!(
            record.store_timestamp() >= message.due_ms,
            "message {number} is early"
        );
        assert_ne!(
            message.commits,
            Some(false),
            "message {number} was rolled back"
        );
        assert_ne!(
            message.recall,
            Some(Outcome::Acknowledged),
            "message {number} was recalled"
        );
    } else if let Some(group) = group_of(name::dlq_topic) {
        message.finished_by.insert(group);
        let earlier = message.dead_at.insert(group, at);
        let has_open_letter = earlier.is_some_and(|earlier| earlier >= model.expired_below)
            && !model.replayed.contains(group);
        assert!(
            !has_open_letter,
            "message {number} is a dead letter of {group} twice"
        );
    } else if let Some(group) = group_of(name::retry_topic) {
        // A replayed letter has to reach the group again. A late retry of a message that has a letter gets no second one.
        let is_replay = record.reconsume_times() > RETRIES;
        let is_settled = message.dead_at.contains_key(group) && !is_replay;
        if !is_settled && !message.delivered_from.contains(&(group, at)) {
            message.finished_by.remove(group);
        }
        message.retried_at.insert(group, at);
    }
}
