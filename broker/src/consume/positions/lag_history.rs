//! Samples of each consumer group's lag over the last minute, from which the rates of arrival and consumption are
//! computed. Kept in memory only.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use minimq_protocol::internal::lag::Flow;

use crate::base::Mutex;
use crate::selector::PullFilter;

/// The minimum time between samples. Consumers commit their offsets only every 5 s, so a rate over a short interval
/// would be meaningless.
const MIN_INTERVAL_MS: i64 = 9_000;
const MAX_SAMPLES: usize = 7;

/// A group's lag at one moment, summed over all queues of a topic.
#[derive(Clone, Copy)]
pub(crate) struct LagSample {
    pub(crate) at_ms: i64,
    /// The sum of the queues' end offsets, which is the number of messages ever stored in them.
    pub(crate) total_messages: i64,
    pub(crate) lag: i64,
}

/// The recent samples of one group in one topic.
#[derive(Default)]
pub(crate) struct LagSeries {
    samples: VecDeque<LagSample>,
    /// The group's last known subscription filter. It is kept after the members leave, so that a stopped group's lag
    /// does not include tags that it never subscribed to.
    pub(crate) filter: Option<Arc<PullFilter>>,
}

impl LagSeries {
    /// Stores `current` if the newest sample is at least `MIN_INTERVAL_MS` old. Returns the messages per second that
    /// arrived and were consumed since the oldest sample, or `None` if that sample is too recent.
    pub(crate) fn add_sample(&mut self, current: LagSample) -> Option<Flow> {
        // Drop samples that are invalid because the clock was set back or the topic was recreated.
        self.samples.retain(|old| {
            old.at_ms < current.at_ms + MIN_INTERVAL_MS
                && old.total_messages <= current.total_messages
        });
        let is_old_enough = |sample: &LagSample| current.at_ms - sample.at_ms >= MIN_INTERVAL_MS;
        if self.samples.back().is_none_or(is_old_enough) {
            self.samples.push_back(current);
        }
        if self.samples.len() > MAX_SAMPLES {
            self.samples.pop_front();
        }
        let oldest = self.samples.front().copied().filter(is_old_enough)?;
        let rate =
            |messages: i64| messages.max(0) as f64 * 1000.0 / (current.at_ms - oldest.at_ms) as f64;
        let arrived = current.total_messages - oldest.total_messages;
        let mut flow = Flow::default();
        flow.in_rate = rate(arrived);
        // The consumed messages are those that arrived, minus the growth of the lag.
        flow.out_rate = rate(arrived - (current.lag - oldest.lag));
        Some(flow)
    }
}

#[derive(Default)]
pub(crate) struct LagHistory {
    /// By group and topic.
    series: Mutex<BTreeMap<(String, String), LagSeries>>,
}

impl LagHistory {
    pub(crate) fn update<R>(
        &self,
        group: &str,
        topic: &str,
        change: impl FnOnce(&mut LagSeries) -> R,
    ) -> R {
        let key = (group.to_owned(), topic.to_owned());
        change(self.series.lock().entry(key).or_default())
    }

    /// Called after a pass that sampled all groups and began at `pass_start_ms`. Removes the series that the pass did
    /// not visit: a visited series has a sample less than `MIN_INTERVAL_MS` older than that time.
    pub(crate) fn forget_unsampled(&self, pass_start_ms: i64) {
        let is_recent = |last: &LagSample| pass_start_ms - last.at_ms < MIN_INTERVAL_MS;
        self.series
            .lock()
            .retain(|_, series| series.samples.back().is_some_and(is_recent));
    }
}
