//! What has to hold for the floors of topics. Expiry takes hours, but finds its floors as a purge by time does.

use minimq_protocol::message::RecordRef;

use crate::services::Broker;
use crate::state::Change;

use super::model::TOPICS;

#[derive(Default)]
pub(super) struct FloorAudit {
    /// The messages of `TOPICS` that are neither deleted nor below a floor.
    kept: Vec<Kept>,
}

struct Kept {
    topic: String,
    queue_id: i32,
    offset: i64,
    at: i64,
}

impl FloorAudit {
    /// Takes the next confirmed record. The queue offsets of a floor must hide the same messages as its log offset.
    pub(super) fn read(&mut self, record: &RecordRef<'_>, changes: &[Change]) {
        if TOPICS.contains(&record.topic()) {
            self.kept.push(Kept {
                topic: record.topic().to_owned(),
                queue_id: record.queue_id(),
                offset: record.queue_offset(),
                at: record.physical_offset(),
            });
        }
        for change in changes {
            match change {
                Change::TopicDeleted(_, topic) => self.kept.retain(|kept| kept.topic != *topic),
                Change::LowWatermarkRaised(topic, floor) => {
                    for kept in self.kept.iter().filter(|kept| kept.topic == *topic) {
                        let first = floor.first_offsets.get(&kept.queue_id);
                        let agrees = first
                            .is_none_or(|first| (kept.offset < *first) == (kept.at < floor.below));
                        assert!(
                            agrees,
                            "{floor:?} of {topic} hides half of the message at {}",
                            kept.at
                        );
                    }
                    self.kept
                        .retain(|kept| kept.topic != *topic || kept.at >= floor.below);
                }
                _ => {}
            }
        }
    }
}

/// Each queue of a member begins exactly at the floor that its tables have.
pub(super) fn check_queues(broker: &Broker) {
    let log_start = broker.store.log().min_offset().get();
    for topic in TOPICS {
        let floor = broker.log.tables().low_watermarks.log_offset(topic);
        for queue in broker.store.queues().of_topic(topic) {
            let place = |offset| {
                let entry = queue.entry(offset).ok()??;
                (!entry.is_filler()).then_some(entry.physical_offset)
            };
            let first = place(queue.min_offset());
            assert!(
                first.is_none_or(|at| at >= floor),
                "{topic} shows {first:?} below its floor {floor}"
            );
            let hidden = place(queue.min_offset() - 1);
            assert!(
                hidden < Some(floor.max(log_start)),
                "{topic} hides {hidden:?} above its floor {floor}"
            );
        }
    }
}
