//! An archive that fails and stalls, and what has to hold for it. Every broker has it, but the topics of only some seeds use it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use minimq_archive::{Condition, Segment, Simulated};
use minimq_protocol::message::RecordRef;
use minimq_store::commit_log::scanner::LogScanner;

use crate::log::journal::is_journal_record;
use crate::log::journal::record::{changes_in, changes_in_snapshot};
use crate::services::Broker;
use crate::state::{ArchiveEdit, Change};

use super::model::TOPICS;
use super::scenario::Scenario;
use super::set::Set;
use super::world::World;
use super::{Shared, note};

/// The objects, and what the confirmed log says about them.
#[derive(Default)]
pub(super) struct ArchiveAudit {
    set_name: &'static str,
    is_used: bool,
    pub(super) objects: Simulated,
    /// The log is read up to here.
    position: i64,
    /// The topics of the messages that only the log has, by log offset.
    waiting: BTreeMap<i64, String>,
    listed: Vec<(String, Segment)>,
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

    /// Reads further than the audit does. A full disk can stop the queues, and a confirmed segment releases the log all the same.
    pub(super) fn read_log(&mut self, master: &Broker, confirmed: i64) {
        let log = master.store.log();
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
            // If the record of a segment was damaged before it was confirmed, only a snapshot names that segment.
            let mut repeated = changes_in_snapshot(record.body());
            repeated.retain(|change| matches!(change, Change::Archive { .. }));
            changes_in(record.body())
                .into_iter()
                .chain(repeated)
                .for_each(|change| self.apply(change));
        }
    }

    fn apply(&mut self, change: Change) {
        match change {
            Change::Archive { .. } | Change::ArchiveOwner(_) if !self.is_used => {
                panic!("earlier releases cannot read {change:?}, and no topic needs it")
            }
            Change::TopicDeleted(_, topic) => self.forget_below(&topic, i64::MAX),
            Change::LowWatermarkRaised(topic, floor) => self.forget_below(&topic, floor.below),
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

    fn folder(&self) -> String {
        format!("DefaultCluster/{}/", self.set_name)
    }

    pub(super) fn object_name(&self, topic: &str, segment: &Segment) -> String {
        self.folder() + &segment.name(topic)
    }

    /// What the names of a topic's objects say.
    pub(super) fn segments_of(&self, topic: &str) -> Vec<Segment> {
        let segment_of = |name: &String| {
            let (of, segment) = Segment::of_name(name.strip_prefix(&self.folder())?)?;
            (of == topic).then_some(segment)
        };
        self.objects.names().iter().filter_map(segment_of).collect()
    }

    /// Some member has deleted its log below this offset.
    pub(super) fn check(&self, expired_below: i64) {
        assert_eq!(
            self.waiting.range(..expired_below).next(),
            None,
            "a message is deleted before it is archived"
        );
        for (topic, segment) in &self.listed {
            let name = self.object_name(topic, segment);
            assert!(
                self.objects.object(&name).is_some(),
                "{name} is needed, and missing"
            );
        }
    }
}

/// Called at each tick while there are faults.
pub(super) fn disturb_by_chance(set: &mut Set) {
    if !set.scenario.uses_archive {
        return;
    }
    let condition = match set.rng.u16(..300) {
        0 => Condition::Failing,
        1 => Condition::Stalled,
        2 => Condition::LosingAnswers,
        // Kills and failovers then fall between the steps of an upload.
        3..6 => Condition::Slow(Duration::from_millis(150)),
        6..12 => Condition::Working,
        _ => return,
    };
    set.archive.get().objects.set(condition);
    set.note(format!("the archive is {condition:?}"));
}

/// Fails unless all messages reach the archive, all unneeded objects leave it, and the rest is sound.
pub(super) fn finish(world: &mut World, set: usize) {
    let audit = world.sets[set].archive.clone();
    if !audit.get().is_used {
        assert!(audit.get().objects.names().is_empty());
        return;
    }
    world.repeat(set, |world| {
        let set = &world.sets[set];
        let master = &set.hosts[set.master().unwrap()];
        master.spawn(verify(master.broker().clone(), audit.clone()));
        (!audit.get().is_verified).then(|| "the archive does not come to rest".to_owned())
    });
}

/// Calls the service, since the handlers of these two requests block their thread until the archive answers.
async fn verify(broker: Arc<Broker>, audit: Shared<ArchiveAudit>) {
    let archiver = &broker.archiver;
    let status = archiver.status();
    note(format_args!("{status:?}"));
    let is_complete = audit.get().waiting.is_empty();
    if !is_complete
        || status.awaiting_deletion > 0
        || status.problem.is_some()
        || archiver.orphans(true).await.is_err()
    {
        return;
    }
    let verified = archiver.verify(None, None).await.unwrap();
    assert_eq!(verified.faults, []);
    assert!(status.topics.iter().all(|topic| topic.lost_messages == 0));
    let mut audit = audit.get();
    audit.check(0);
    audit.is_verified = true;
}
