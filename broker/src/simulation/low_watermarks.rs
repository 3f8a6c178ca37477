//! Checks low watermarks. Each states its boundary in two ways, which must agree: as a log offset (`below`), and as the
//! first remaining offset of each queue (`first_offsets`).
//!
//! Only purges raise watermarks in a simulation, because expiry takes hours. Expiry computes its watermarks in the same
//! way as a purge by time.

use minimq_protocol::message::RecordRef;

use crate::services::Broker;
use crate::state::Change;

use super::model::TOPICS;

#[derive(Default)]
pub(super) struct LowWatermarkAudit {
    /// The messages of the simulated topics (`TOPICS`) that are neither deleted nor below a low watermark.
    retained: Vec<RetainedMessage>,
}

struct RetainedMessage {
    topic: String,
    queue_id: i32,
    queue_offset: i64,
    log_offset: i64,
}

impl LowWatermarkAudit {
    /// Checks that the queue offsets of a new low watermark hide the same messages as its log offset.
    pub(super) fn process_record(&mut self, record: &RecordRef<'_>, changes: &[Change]) {
        if TOPICS.contains(&record.topic()) {
            self.retained.push(RetainedMessage {
                topic: record.topic().to_owned(),
                queue_id: record.queue_id(),
                queue_offset: record.queue_offset(),
                log_offset: record.physical_offset(),
            });
        }
        for change in changes {
            match change {
                Change::TopicDeleted(_, topic) => {
                    self.retained.retain(|message| message.topic != *topic)
                }
                Change::LowWatermarkRaised(topic, low_watermark) => {
                    for kept in self.retained.iter().filter(|kept| kept.topic == *topic) {
                        let first = low_watermark.first_offsets.get(&kept.queue_id);
                        let agrees = first.is_none_or(|first| {
                            (kept.queue_offset < *first) == (kept.log_offset < low_watermark.below)
                        });
                        assert!(
                            agrees,
                            "{low_watermark:?} of {topic}: its two boundaries disagree on the message at {}",
                            kept.log_offset
                        );
                    }
                    self.retained.retain(|message| {
                        message.topic != *topic || message.log_offset >= low_watermark.below
                    });
                }
                _ => {}
            }
        }
    }
}

/// Checks that each consume queue of a broker starts exactly at the low watermark in the broker's metadata.
pub(super) fn check_queues(broker: &Broker) {
    let log_start = broker.store.log().min_offset().get();
    for topic in TOPICS {
        let low_watermark = broker.log.tables().low_watermarks.log_offset(topic);
        for queue in broker.store.queues().of_topic(topic) {
            let log_offset_of = |offset| {
                let entry = queue.entry(offset).ok()??;
                (!entry.is_filler()).then_some(entry.physical_offset)
            };
            let first = log_offset_of(queue.min_offset());
            assert!(
                first.is_none_or(|at| at >= low_watermark),
                "{topic} shows {first:?} below its low watermark {low_watermark}"
            );
            // The entry before the queue's start must be below the watermark or in a deleted log file. If there is no
            // such entry, the assertion holds because `None` is less than any `Some`.
            let hidden = log_offset_of(queue.min_offset() - 1);
            assert!(
                hidden < Some(low_watermark.max(log_start)),
                "{topic} hides {hidden:?} above its low watermark {low_watermark}"
            );
        }
    }
}
