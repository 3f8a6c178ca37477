//! An archive that fails and stalls, and what has to hold for it. Every broker has it, but only the topics of odd seeds use it.

use std::collections::BTreeMap;
use std::time::Duration;

use minimq_archive::{Condition, Segment, Simulated};
use minimq_protocol::message::RecordRef;
use minimq_store::commit_log::scanner::LogScanner;

use crate::log::journal::is_journal_record;
use crate::log::journal::record::changes_in;
use crate::services::Broker;
use crate::state::{ArchiveEdit, Change};

use super::model::TOPICS;
use super::{Client, MOST_QUIET_TICKS, Request, World};

/// The objects, and what the confirmed log says about them.
#[derive(Default)]
pub(super) struct ArchiveModel {
    pub(super) is_used: bool,
    pub(super) objects: Simulated,
    /// The log is read up to here.
    position: i64,
    /// The topics of the messages that only the log has, by log offset.
    waiting: BTreeMap<i64, String>,
    listed: Vec<(String, Segment)>,
    is_verified: bool,
}

impl ArchiveModel {
    /// Reads further than the audit does. A full disk can stop the queues, and a confirmed segment releases the log all the same.
    pub(super) fn read_log(&mut self, master: &Broker) {
        let log = master.store.log();
        let confirmed = log.dispatch_limit().get();
        if confirmed > self.position {
            let scanned = LogScanner::over(log.clone(), self.position).each(confirmed, |record| {
                self.read(record);
                Ok(())
            });
            scanned.unwrap();
            self.position = confirmed;
        }
    }

    fn read(&mut self, record: &RecordRef<'_>) {
        if self.is_used && TOPICS.contains(&record.topic()) {
            self.waiting
                .insert(record.physical_offset(), record.topic().to_owned());
        }
        if is_journal_record(record) {
            changes_in(record.body())
                .into_iter()
                .for_each(|change| self.apply(change));
        }
    }

    fn apply(&mut self, change: Change) {
        match change {
            Change::Archive { .. } | Change::ArchiveOwner(_) if !self.is_used => {
                panic!("earlier releases cannot read {change:?}, and no topic needs it")
            }
            Change::TopicDeleted(_, topic) => self.forget_below(&topic, i64::MAX),
            Change::Floor(topic, floor) => self.forget_below(&topic, floor.below),
            Change::Archive {
                topic,
                edit: ArchiveEdit::Added(segments),
            } => {
                for segment in segments {
                    let before = self.waiting.len();
                    self.waiting
                        .retain(|at, of| *of != topic || !(segment.from..segment.to).contains(at));
                    // Otherwise a snapshot repeats it, or its messages were purged during the upload.
                    if self.waiting.len() < before {
                        self.listed.push((topic.clone(), segment));
                    }
                }
            }
            _ => {}
        }
    }

    fn forget_below(&mut self, topic: &str, below: i64) {
        self.waiting.retain(|at, of| of != topic || *at >= below);
        self.listed
            .retain(|(of, segment)| of != topic || segment.to > below);
    }

    /// Some member has deleted its log below this offset.
    pub(super) fn check(&self, expired_below: i64) {
        assert_eq!(
            self.waiting.range(..expired_below).next(),
            None,
            "a message is deleted before it is archived"
        );
        for (topic, segment) in &self.listed {
            let name = format!("DefaultCluster/a/{}", segment.name(topic));
            assert!(
                self.objects.object(&name).is_some(),
                "{name} is needed, and missing"
            );
        }
    }
}

/// Called at each tick while there are faults.
pub(super) fn disturb_by_chance(world: &mut World) {
    let mut model = world.model.get();
    if !model.archive.is_used {
        return;
    }
    let condition = match world.rng.u16(..600) {
        0 => Condition::Failing,
        1 => Condition::Stalled,
        2 => Condition::LosingAnswers,
        // Kills and failovers then fall between the steps of an upload.
        3..6 => Condition::Slow(Duration::from_millis(150)),
        6..12 => Condition::Working,
        _ => return,
    };
    model.archive.objects.set(condition);
    model.note(format!("the archive is {condition:?}"));
}

/// Fails unless all messages reach the archive, all unneeded objects leave it, and the rest is sound.
pub(super) fn finish(world: &mut World) {
    if !world.model.get().archive.is_used {
        assert!(world.model.get().archive.objects.names().is_empty());
        return;
    }
    let last = world.ticks + MOST_QUIET_TICKS;
    while !world.model.get().archive.is_verified {
        assert!(world.ticks < last, "the archive does not come to rest");
        world.request_and_wait(verify);
    }
}

fn verify(client: Client) -> Request {
    Box::pin(async move {
        let archiver = &client.broker.archiver;
        let status = archiver.status();
        client.model.get().note(format!("{status:?}"));
        let is_complete = client.model.get().archive.waiting.is_empty();
        if !is_complete
            || status.awaiting_deletion > 0
            || status.trouble.is_some()
            || archiver.orphans(true).await.is_err()
        {
            return;
        }
        let verified = archiver.verify(None, None).await.unwrap();
        assert_eq!(verified.faults, []);
        assert!(status.topics.iter().all(|topic| topic.lost_messages == 0));
        let archive = &mut client.model.get().archive;
        archive.check(0);
        archive.is_verified = true;
    })
}
