//! Samples of each consumer group's lag over the last minute, from which the rates of arrival and consumption are
//! computed. Kept in memory only.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use minimq_protocol::internal::lag::Flow;

use crate::base::Mutex;
use crate::selector::PullFilter;

/// Samples are at least this far apart. Consumers commit every 5 s, so a shorter time gives no rate.
const MIN_INTERVAL_MS: i64 = 9_000;
const MAX_SAMPLES: usize = 7;

/// A group's lag at one moment, summed over all queues of a topic.
#[derive(Clone, Copy)]
pub(crate) struct LagSample {
    pub(crate) at_ms: i64,
    /// The sum of the queues' end offsets.
    pub(crate) arrived: i64,
    pub(crate) lag: i64,
}

/// The recent samples of one group in one topic.
#[derive(Default)]
pub(crate) struct Series {
    samples: VecDeque<LagSample>,
    /// The group's last known subscription filter. It is kept after the members leave, so that a stopped group's lag
    /// does not include tags that it never subscribed to.
    pub(crate) filter: Option<Arc<PullFilter>>,
}

impl Series {
    /// Keeps the sample if one is due. Returns the rates since the oldest sample.
    pub(crate) fn add_sample(&mut self, current: LagSample) -> Option<Flow> {
        // Drop samples that are invalid because the clock was set back or the topic was recreated.
        self.samples.retain(|old| {
            old.at_ms < current.at_ms + MIN_INTERVAL_MS && old.arrived <= current.arrived
        });
        let is_old = |sample: &LagSample| current.at_ms - sample.at_ms >= MIN_INTERVAL_MS;
        if self.samples.back().is_none_or(is_old) {
            self.samples.push_back(current);
        }
        if self.samples.len() > MAX_SAMPLES {
            self.samples.pop_front();
        }
        let first = self.samples.front().copied().filter(is_old)?;
        let rate =
            |messages: i64| messages.max(0) as f64 * 1000.0 / (current.at_ms - first.at_ms) as f64;
        let arrived = current.arrived - first.arrived;
        let mut flow = Flow::default();
        flow.in_rate = rate(arrived);
        flow.out_rate = rate(arrived - (current.lag - first.lag));
        Some(flow)
    }
}

#[derive(Default)]
pub(crate) struct LagHistory {
    /// By group and topic.
    series: Mutex<BTreeMap<(String, String), Series>>,
}

impl LagHistory {
    pub(crate) fn update<R>(
        &self,
        group: &str,
        topic: &str,
        change: impl FnOnce(&mut Series) -> R,
    ) -> R {
        let key = (group.to_owned(), topic.to_owned());
        change(self.series.lock().entry(key).or_default())
    }

    /// Removes the series that were not sampled in the round that began at `round_ms`.
    pub(crate) fn forget_unsampled(&self, round_ms: i64) {
        let is_recent = |last: &LagSample| round_ms - last.at_ms < MIN_INTERVAL_MS;
        self.series
            .lock()
            .retain(|_, series| series.samples.back().is_some_and(is_recent));
    }
}
