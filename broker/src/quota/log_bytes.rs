//! The quota on a topic's bytes in the commit log. Its meter does not refill with time. Instead, the topic's size is
//! estimated from its queues each second, and the bytes of later sends are added to the estimate. So the quota needs no
//! stored state.

use std::time::Duration;

use minimq_store::Store;
use minimq_store::consume_queue::usage::QueueUsage;
use tokio::time::Instant;

use super::meter::Meter;
use super::{Owner, QuotaKind, Quotas};

/// How often a topic's size is estimated while it gets sends, and how long a refused producer is told to wait.
pub(super) const MEASURE_INTERVAL: Duration = Duration::from_secs(1);
/// The most queues that are sampled in one topic.
const MAX_SAMPLED_QUEUES: usize = 64;

/// Purged and expired messages count, because they still take up space in the log.
fn bytes_in_log(usage: QueueUsage) -> i64 {
    usage.bytes + usage.purged_bytes
}

/// Estimates the topic's size without reading the disk.
pub(super) fn bytes_of_topic(store: &Store, topic: &str) -> i64 {
    let queues = store.queues().of_topic(topic);
    let usages = queues.iter().map(|queue| QueueUsage::from_memory(queue));
    usages.map(bytes_in_log).sum()
}

impl Quotas {
    /// An estimate of `bytes_of_topic`, as the topic's meter would count it.
    pub(super) fn corrected_size(&self, topic: &str, estimate: i64) -> i64 {
        let meters = self.meters.read();
        let of_topics = meters.get(&(Owner::Topic, QuotaKind::LogBytes));
        let meter = of_topics.and_then(|meters| meters.get(topic)).cloned();
        drop(meters);
        meter.map_or(estimate, |meter| meter.corrected(estimate))
    }

    pub(super) fn measure_if_due(&self, topic: &str, meter: &Meter) {
        let is_due = meter.starts_measuring(Instant::now());
        if is_due {
            meter.set_stored(bytes_of_topic(&self.store, topic));
        }
    }

    /// Gives each meter a correction factor, by comparing the estimates of `measure_if_due` with a sample of the queue
    /// files. The estimates are wrong if the sizes of a topic's messages have changed. Reads the disk.
    pub(crate) fn sample_log_sizes(&self) {
        let meters = self
            .meters
            .read()
            .get(&(Owner::Topic, QuotaKind::LogBytes))
            .cloned();
        for (topic, meter) in meters.unwrap_or_default() {
            let queues = self.store.queues().of_topic(&topic);
            let step = queues.len().div_ceil(MAX_SAMPLED_QUEUES).max(1);
            let (mut estimated, mut sampled) = (0, 0);
            for queue in queues.iter().step_by(step) {
                let estimate = QueueUsage::from_memory(queue);
                let mut sample = estimate;
                if estimate.is_exact || sample.refine(queue).is_ok() {
                    estimated += bytes_in_log(estimate);
                    sampled += bytes_in_log(sample);
                }
            }
            meter.set_correction(match estimated {
                0 => 1.0,
                _ => sampled as f64 / estimated as f64,
            });
        }
    }
}
