//! Faults and checks for the archive. No message may leave the log before it is archived, and no needed object may be
//! deleted. Every broker is configured with an archive, but the seed decides whether any topic uses it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use minimq_archive::{Condition, Segment, Simulated};
use minimq_journal::is_journal_record;
use minimq_protocol::message::RecordRef;
use minimq_store::commit_log::scanner::LogScanner;

use crate::services::Broker;
use crate::simulation::journal_records::{changes_in, changes_in_snapshot};
use crate::state::{ArchiveEdit, Change};

use super::model::TOPICS;
use super::scenario::Scenario;
use super::set::SimulatedSet;
use super::world::World;
use super::{Shared, log_event};

/// The simulated object storage, and what it must contain according to the confirmed part of the commit log.
#[derive(Default)]
pub(super) struct ArchiveAudit {
    set_name: &'static str,
    is_used: bool,
    pub(super) objects: Simulated,
    /// The log offset up to which records have been audited.
    position: i64,
    /// The topic of each message that is not archived yet, by log offset.
    unarchived: BTreeMap<i64, String>,
    /// The segments whose objects must exist, each with its topic.
    required_segments: Vec<(String, Segment)>,
    is_verified: bool,
}

impl ArchiveAudit {
    pub(super) fn new(scenario: &Scenario) -> Self {
        Self {
            set_name: scenario.name,
            is_used: scenario.uses_archive,
            ..Self::default()
        }
    }

    /// Audits the master's log up to `confirmed`, including records that are not in the consume queues yet. A full disk
    /// can stall dispatch to the queues, but the broker still deletes log files once the record of their archiving is
    /// confirmed. The audit must have seen that record by then.
    pub(super) fn read_log(&mut self, master: &Broker, confirmed: i64) {
        let log = master.store.log();
        if confirmed > self.position {
            let scanned = LogScanner::over(log.clone(), self.position).each(confirmed, |record| {
                self.audit_record(record);
                Ok(())
            });
            scanned.unwrap();
            self.position = confirmed;
        }
    }

    fn audit_record(&mut self, record: &RecordRef<'_>) {
        if self.is_used && TOPICS.contains(&record.topic()) {
            self.unarchived
                .insert(record.physical_offset(), record.topic().to_owned());
        }
        if is_journal_record(record) {
            // Also take the archive changes from metadata snapshots. If the record that added a segment was damaged
            // before it was confirmed, only a snapshot lists that segment.
            let mut snapshot_changes = changes_in_snapshot(record.body());
            snapshot_changes.retain(|change| matches!(change, Change::Archive { .. }));
            changes_in(record.body())
                .into_iter()
                .chain(snapshot_changes)
                .for_each(|change| self.apply(change));
        }
    }

    fn apply(&mut self, change: Change) {
        match change {
            Change::Archive { .. } | Change::ArchiveOwner(_) if !self.is_used => {
                panic!("earlier releases cannot read {change:?}, and no topic needs it")
            }
            Change::TopicDeleted(_, topic) => self.forget_below(&topic, i64::MAX),
            Change::LowWatermarkRaised(topic, low_watermark) => {
                self.forget_below(&topic, low_watermark.below)
            }
            Change::Archive {
                topic,
                edit: ArchiveEdit::Added(segments),
            } => {
                for segment in segments {
                    let before = self.unarchived.len();
                    self.unarchived.retain(|at, entry_topic| {
                        *entry_topic != topic || !(segment.from..segment.to).contains(at)
                    });
                    // Skip a segment that covers no new message: a snapshot repeats it, or its messages were purged
                    // during the upload.
                    if self.unarchived.len() < before {
                        self.required_segments.push((topic.clone(), segment));
                    }
                }
            }
            _ => {}
        }
    }

    /// Stops requiring a topic's messages and segments below this log offset, because they were purged or deleted.
    fn forget_below(&mut self, topic: &str, below: i64) {
        self.unarchived
            .retain(|at, entry_topic| entry_topic != topic || *at >= below);
        self.required_segments
            .retain(|(entry_topic, segment)| entry_topic != topic || segment.to > below);
    }

    fn folder(&self) -> String {
        format!("DefaultCluster/{}/", self.set_name)
    }

    pub(super) fn object_name(&self, topic: &str, segment: &Segment) -> String {
        self.folder() + &segment.name(topic)
    }

    pub(super) fn segments_of(&self, topic: &str) -> Vec<Segment> {
        let segment_of = |name: &String| {
            let (entry_topic, segment) = Segment::of_name(name.strip_prefix(&self.folder())?)?;
            (entry_topic == topic).then_some(segment)
        };
        self.objects.names().iter().filter_map(segment_of).collect()
    }

    /// Panics if a needed object is missing, or if a message below `expired_below` is not archived. `expired_below` is
    /// the offset up to which some broker has deleted its log.
    pub(super) fn check(&self, expired_below: i64) {
        assert_eq!(
            self.unarchived.range(..expired_below).next(),
            None,
            "a message is deleted before it is archived"
        );
        for (topic, segment) in &self.required_segments {
            let name = self.object_name(topic, segment);
            assert!(
                self.objects.object(&name).is_some(),
                "{name} is needed, and missing"
            );
        }
    }
}

/// Called on each tick during fault injection.
pub(super) fn inject_random_fault(set: &mut SimulatedSet) {
    if !set.scenario.uses_archive {
        return;
    }
    let condition = match set.rng.u16(..300) {
        0 => Condition::Failing,
        1 => Condition::Stalled,
        2 => Condition::LosingAnswers,
        // Slow storage makes it likely that a broker is killed or fails over in the middle of an upload.
        3..6 => Condition::Slow(Duration::from_millis(150)),
        6..12 => Condition::Working,
        _ => return,
    };
    set.archive.get().objects.set(condition);
    set.log_event(format!("the archive is {condition:?}"));
}

pub(super) fn settle_and_verify(world: &mut World, set: usize) {
    let audit = world.sets[set].archive.clone();
    if !audit.get().is_used {
        assert!(audit.get().objects.names().is_empty());
        return;
    }
    world.poll_until_done(set, |world| {
        let set = &world.sets[set];
        let master = &set.hosts[set.master().unwrap()];
        master.spawn(verify(master.broker().clone(), audit.clone()));
        (!audit.get().is_verified).then(|| "the archive does not come to rest".to_owned())
    });
}

/// Removes orphans (objects that no metadata refers to) and verifies the archive. Returns early while the archiver
/// still has work, and the caller retries. Calls the archiver directly, because the request handlers would block the
/// simulation's only thread.
async fn verify(broker: Arc<Broker>, audit: Shared<ArchiveAudit>) {
    let archiver = &broker.archiver;
    let status = archiver.status();
    log_event(format_args!("{status:?}"));
    let is_complete = audit.get().unarchived.is_empty();
    let removes_orphans = true;
    if !is_complete
        || status.awaiting_deletion > 0
        || status.problem.is_some()
        || archiver.orphans(removes_orphans).await.is_err()
    {
        return;
    }
    let (only_topic, page_token) = (None, None);
    let verified = archiver.verify(only_topic, page_token).await.unwrap();
    assert_eq!(verified.faults, []);
    assert!(status.topics.iter().all(|topic| topic.lost_messages == 0));
    let mut audit = audit.get();
    // With offset 0, this only checks that the needed objects exist.
    audit.check(0);
    audit.is_verified = true;
}
