//! Losses in the archive. A segment loses its object, its journal record or both, and an operator follows
//! `docs/reference/recovery.md`.
//!
//! The operator's remedy for a lost object is `mqadmin archive adopt` (`adopt_archive`). If the object was put back
//! first, its messages are readable again. If it is still missing, the master counts its messages as lost, and readers
//! skip them.
//!
//! Two models hold the expected state: `self.model` knows which messages must still be readable, and the broker set's
//! `model` knows up to which offset the commit log was deleted (`expiry.log_offset`).

use minimq_archive::Segment;
use minimq_journal::is_journal_record;
use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_store::commit_log::scanner::LogScanner;

use crate::simulation::faults;
use crate::simulation::host::Host;
use crate::simulation::journal_records::changes_in;
use crate::simulation::scenario::Topology;
use crate::state::{ArchiveEdit, Change};

use super::Ageing;
use super::model::{Message, ReadOutcome};
use super::requests::{self, TOPIC};

impl Ageing<'_> {
    /// Deletes the object of a random segment, damages its journal record, or both. For a deleted object, the operator
    /// then restores a copy or accepts the loss.
    pub(super) fn lose_segment(&mut self) {
        self.wait_until_archived();
        // Make sure that newer messages follow the lost segment.
        self.send();
        faults::delete_old_files(self.broker_set());
        let segments = self.broker_set().archive.get().segments_of(TOPIC);
        // Choose among the segments that start in the deleted part of the commit log, and the first one after them.
        let log_start = self.broker_set().model.get().expiry.log_offset;
        let candidate_count = 1 + segments.partition_point(|segment| segment.from < log_start);
        let Some(segment) = self.rng.choice(segments.into_iter().take(candidate_count)) else {
            return;
        };
        let name = self.broker_set().archive.get().object_name(TOPIC, &segment);
        let objects = self.broker_set().archive.get().objects.clone();
        let saved_object = objects.object(&name);
        // Damage the journal record only on a standalone master: a replica would have an intact copy.
        let is_record_lost = self.broker_set().scenario.topology == Topology::LoneMaster
            && self.damage_journal_record(&segment);
        if is_record_lost && self.rng.u8(..4) == 0 {
            return;
        }
        self.broker_set()
            .log_event(format!("the object {name} is lost"));
        objects.replace(&name, None);
        // Only sometimes let readers run into the loss: an operator may also learn of it first.
        if self.rng.bool() {
            self.inject_fault();
            self.read_and_check();
        }
        if self.rng.u8(..4) == 0 {
            self.broker_set()
                .log_event(format!("the object {name} is put back"));
            objects.replace(&name, saved_object);
            self.adopt_archive();
        } else {
            self.accept_loss(&segment);
        }
    }

    /// Damages the journal record that lists `segment`, and runs the journal repair. Returns false if no such record is
    /// found in the log.
    fn damage_journal_record(&mut self, segment: &Segment) -> bool {
        // Damage only a record that the audit has already read. Otherwise the audit would report a gap in the journal's
        // queue.
        let audited_end = self.broker_set().audit.position() as u64;
        let host = &mut self.broker_set().hosts[0];
        let Some(at) = find_listing_record(host, segment).filter(|at| *at < audited_end) else {
            return false;
        };
        // Flush first: recovery may mistake damage in unflushed data for the end of the log.
        host.flush();
        host.kill();
        host.damage_log(at + 1);
        host.repair_journal();
        host.start();
        self.broker_set().audit.record_damage(at as i64);
        self.broker_set()
            .log_event(format!("the journal was damaged at {at}, and is repaired"));
        true
    }

    /// Makes the master reconcile its segment list with the objects that are in the archive.
    fn adopt_archive(&mut self) {
        self.call_with_fault(&Command::request(request::ADOPT_ARCHIVE));
    }

    fn reported_lost_count(&mut self) -> i64 {
        self.world
            .retry_at_master(self.set_index, requests::status)
            .lost_messages
    }

    /// Accepts the loss of a segment, and checks that the broker's count of lost messages grows by at least what
    /// readers now skip. Messages that are still in every replica's log must stay readable.
    fn accept_loss(&mut self, segment: &Segment) {
        let lost_before = self.reported_lost_count();
        let required_before =
            Vec::from_iter(self.model.messages.iter().map(Message::must_be_readable));
        let log_start = self.broker_set().model.get().expiry.log_offset;
        // At most the segment's messages that have left the log are lost, plus any that failed sends may have stored.
        let max_lost = self
            .model
            .mark_lost(&(segment.from..segment.to.min(log_start)))
            + self.model.failed_sends;
        self.adopt_archive();
        // Pull every message. Those that had to be readable before the loss, and are skipped now, give the lower bound.
        let readings = self.read_until_settled().into_iter().zip(required_before);
        let skipped = readings
            .filter(|(reading, was_required)| *was_required && *reading == ReadOutcome::Skipped)
            .count();
        let counted = self.reported_lost_count() - lost_before;
        self.broker_set()
            .log_event(format!("{counted} messages are given up"));
        assert!(
            (skipped as i64..=max_lost as i64).contains(&counted),
            "{counted} messages count as lost, but readers skip {skipped}, and at most {max_lost} are lost"
        );
    }

    /// Waits until the master has deleted the objects of all segments that it lists, and panics on timeout. Unlisted
    /// objects are orphans, which only an operator removes.
    pub(super) fn await_deletion(&mut self) {
        let Some(master) = self.broker_set().master() else {
            return;
        };
        let listed = self.broker_set().hosts[master]
            .broker()
            .log
            .tables()
            .archived
            .segments(TOPIC);
        let archive = self.broker_set().archive.clone();
        self.world.poll_until_done(self.set_index, |_| {
            let archive = archive.get();
            let mut names = listed
                .iter()
                .map(|segment| archive.object_name(TOPIC, segment));
            let name = names.find(|name| archive.objects.object(name).is_some())?;
            Some(format!("the expired object {name} is never deleted"))
        });
    }
}

/// Finds the journal record that adds `segment` and changes nothing but the topic's segment list. Returns the log
/// offset of its body.
fn find_listing_record(host: &Host, segment: &Segment) -> Option<u64> {
    let edits_segment_list =
        |change: &Change| matches!(change, Change::Archive { topic, .. } if topic == TOPIC);
    let adds_only_this_segment = |change: &Change| match change {
        Change::Archive {
            edit: ArchiveEdit::Added(added),
            ..
        } => added
            .iter()
            .map(|added| added.upload_id)
            .eq([segment.upload_id]),
        _ => false,
    };
    let log = host.broker().store.log();
    let end = log.max_offset().get();
    let mut found = None;
    let scanned = LogScanner::over(log.clone(), log.min_offset().get()).each(end, |record| {
        // Skip the last record: the simulation's log audit compares it with a saved copy.
        if is_journal_record(record) && record.physical_offset() + (record.size() as i64) < end {
            let changes = changes_in(record.body());
            if changes.iter().all(edits_segment_list) && changes.iter().any(adds_only_this_segment)
            {
                let head_len = record.body().as_ptr().addr() - record.raw().as_ptr().addr();
                found.get_or_insert(record.physical_offset() as u64 + head_len as u64);
            }
        }
        Ok(())
    });
    // The scan may fail on damage that was injected earlier.
    scanned.ok().and(found)
}
