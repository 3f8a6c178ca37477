//! A segment loses its object, or the record that lists it, or both. An operator does what `docs/reference/recovery.md` says.

use minimq_archive::Segment;
use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_store::commit_log::scanner::LogScanner;

use crate::log::journal::is_journal_record;
use crate::log::journal::record::changes_in;
use crate::simulation::faults;
use crate::simulation::host::Host;
use crate::simulation::scenario::Roles;
use crate::state::{ArchiveEdit, Change};

use super::Ageing;
use super::model::{Message, Reading};
use super::requests::{self, TOPIC};

impl Ageing<'_> {
    pub(super) fn lose_segment(&mut self) {
        self.upload();
        // New messages follow the loss.
        self.send();
        faults::delete_old_files(self.set());
        let segments = self.set().archive.get().segments_of(TOPIC);
        // Mostly one of those that the log no longer has.
        let log_start = self.set().model.get().expiry.log_offset;
        let count = 1 + segments.partition_point(|segment| segment.from < log_start);
        let Some(segment) = self.rng.choice(segments.into_iter().take(count)) else {
            return;
        };
        let name = self.set().archive.get().object_name(TOPIC, &segment);
        let objects = self.set().archive.get().objects.clone();
        let copy = objects.object(&name);
        // Any other member would have a sound copy of the record.
        let is_unlisted =
            self.set().scenario.roles == Roles::LoneMaster && self.lose_record_of(&segment);
        if is_unlisted && self.rng.u8(..4) == 0 {
            return;
        }
        self.set().note(format!("the object {name} is lost"));
        objects.replace(&name, None);
        // An operator may also learn of the loss before any reader does.
        if self.rng.bool() {
            self.disturb();
            self.read();
        }
        if self.rng.u8(..4) == 0 {
            self.set().note(format!("the object {name} is put back"));
            objects.replace(&name, copy);
            self.adopt();
        } else {
            self.give_up(&segment);
        }
    }

    /// Damages and repairs the journal. Returns whether the log still had the record.
    fn lose_record_of(&mut self, segment: &Segment) -> bool {
        let host = &mut self.set().hosts[0];
        let Some(at) = body_that_lists(host, segment) else {
            return false;
        };
        // Damage in what was not flushed may pass for the end of the log.
        host.flush();
        host.kill();
        host.damage_log(at + 1);
        host.repair_journal();
        host.start();
        self.set().audit.note_damage(at as i64);
        self.set()
            .note(format!("the journal was damaged at {at}, and is repaired"));
        true
    }

    fn adopt(&mut self) {
        self.call_with_fault(&Command::request(request::ADOPT_ARCHIVE));
    }

    fn lost_messages(&mut self) -> i64 {
        self.world
            .complete(self.index, requests::status)
            .lost_messages
    }

    /// Fails unless the count grows by what readers now skip. What all logs still have is not given up.
    fn give_up(&mut self, segment: &Segment) {
        let before = self.lost_messages();
        let owed = Vec::from_iter(self.model.messages.iter().map(Message::is_owed));
        let log_start = self.set().model.get().expiry.log_offset;
        let at_most = self
            .model
            .give_up(&(segment.from..segment.to.min(log_start)))
            + self.model.failed_sends;
        self.adopt();
        let readings = self.settle().into_iter().zip(owed);
        let skipped = readings
            .filter(|(reading, was_owed)| *was_owed && *reading == Reading::Skipped)
            .count();
        let counted = self.lost_messages() - before;
        self.set().note(format!("{counted} messages are given up"));
        assert!(
            (skipped as i64..=at_most as i64).contains(&counted),
            "{counted} messages count as lost, but readers skip {skipped}, and at most {at_most} are lost"
        );
    }

    /// Fails unless the master deletes the objects that it lists. Others are orphans, which only an operator removes.
    pub(super) fn await_deletion(&mut self) {
        let Some(master) = self.set().master() else {
            return;
        };
        let listed = self.set().hosts[master]
            .broker()
            .log
            .tables()
            .archived
            .segments(TOPIC);
        let archive = self.set().archive.clone();
        self.world.repeat(self.index, |_| {
            let archive = archive.get();
            let mut names = listed
                .iter()
                .map(|segment| archive.object_name(TOPIC, segment));
            let name = names.find(|name| archive.objects.object(name).is_some())?;
            Some(format!("the expired object {name} is never deleted"))
        });
    }
}

/// The log offset of the body of the record that adds a segment, and changes nothing but the topic's list.
fn body_that_lists(host: &Host, segment: &Segment) -> Option<u64> {
    let is_of_list =
        |change: &Change| matches!(change, Change::Archive { topic, .. } if topic == TOPIC);
    let adds = |change: &Change| match change {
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
        // The audit compares the last record with its own copy.
        if is_journal_record(record) && record.physical_offset() + (record.size() as i64) < end {
            let changes = changes_in(record.body());
            if changes.iter().all(is_of_list) && changes.iter().any(adds) {
                let head_len = record.body().as_ptr().addr() - record.raw().as_ptr().addr();
                found.get_or_insert(record.physical_offset() as u64 + head_len as u64);
            }
        }
        Ok(())
    });
    // The scan may end at earlier damage.
    scanned.ok().and(found)
}
