//! Samples of each consumer group's lag over the last minute, from which the rates of arrival and consumption are
//! computed, and the group's last filter and jumps. Kept in memory only.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use minimq_protocol::MessageView;
use minimq_protocol::report::lag::Flow;

use super::Positions;
use crate::base::Mutex;
use crate::selector::PullFilter;
use crate::state::QueueOffsets;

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
    /// The number of messages that were deleted unread.
    pub(crate) expired: i64,
}

impl LagSample {
    /// The number of messages that have left the lag since `earlier` without expiring.
    fn finished_since(self, earlier: Self) -> i64 {
        let arrived = self.total_messages - earlier.total_messages;
        arrived - (self.lag - earlier.lag) - (self.expired - earlier.expired).max(0)
    }
}

#[derive(Default)]
pub(crate) struct LagSeries {
    samples: VecDeque<LagSample>,
    /// The group's last known subscription filter. It is kept after the members leave, so that a stopped group's lag
    /// does not include tags that it never subscribed to.
    filter: Option<Arc<PullFilter>>,
    /// The last jump in each queue: its target offset, and its time.
    jumps: BTreeMap<i32, (i64, i64)>,
    /// When this master last saw the group connected, consuming, or with a jump of its offsets. It starts as the time
    /// of the first sample, because the group may have been active until a restart or a failover.
    pub(crate) active_ms: Option<i64>,
}

impl LagSeries {
    /// Returns the messages per second that arrived and were consumed since the oldest sample, or `None` if that sample
    /// is too recent.
    pub(crate) fn add_sample(&mut self, current: LagSample) -> Option<Flow> {
        // Drop samples that are invalid because the clock was set back or the topic was recreated.
        self.samples.retain(|old| {
            old.at_ms < current.at_ms + MIN_INTERVAL_MS
                && old.total_messages <= current.total_messages
        });
        let has_consumed = |last: &LagSample| current.finished_since(*last) > 0;
        if self.active_ms.is_none() || self.samples.back().is_some_and(has_consumed) {
            self.active_ms = Some(current.at_ms);
        }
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
        let later = self.samples.iter().skip(1).chain([&current]);
        let intervals = later.zip(&self.samples);
        let mut flow = Flow::default();
        flow.in_rate = rate(current.total_messages - oldest.total_messages);
        flow.out_rate = rate(
            intervals
                .map(|(end, start)| end.finished_since(*start))
                .sum(),
        );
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

    /// Drops the samples of a group whose offsets have jumped, because a jump forward would count as consumption, and a
    /// jump back would hide some.
    pub(super) fn restart(
        &self,
        (group, topic): (&str, &str),
        targets: &QueueOffsets,
        now_ms: i64,
    ) {
        self.update(group, topic, |series| {
            let jumps = targets.iter().map(|(id, target)| (*id, (*target, now_ms)));
            series.jumps.extend(jumps);
            series.samples.clear();
            series.active_ms = Some(now_ms);
        });
    }

    /// The time of the group's last jump in the record's queue, unless that led past the record.
    pub(crate) fn sought_at(&self, group: &str, record: &MessageView) -> Option<i64> {
        let series = self.series.lock();
        let jumps = &series
            .get(&(group.to_owned(), record.topic().to_owned()))?
            .jumps;
        let (target, at_ms) = *jumps.get(&record.queue_id())?;
        (target <= record.queue_offset()).then_some(at_ms)
    }

    /// Removes the series that a pass over all groups did not visit. A visit leaves a sample that is younger than
    /// `MIN_INTERVAL_MS`.
    pub(crate) fn forget_unsampled(&self, pass_start_ms: i64) {
        self.series.lock().retain(|_, series| {
            let last_ms = series.samples.back().map(|last| last.at_ms);
            (last_ms.or(series.active_ms)).is_some_and(|ms| pass_start_ms - ms < MIN_INTERVAL_MS)
        });
    }
}

impl Positions {
    /// The filter of the group's members for a topic, or of its last members while it has none. `None` if this master
    /// has not seen it, or cannot evaluate it because it runs on a filter server.
    pub(crate) fn last_filter(&self, group: &str, topic: &str) -> Option<Arc<PullFilter>> {
        let of_members = self.clients.subscription(group, topic);
        self.lag_history.update(group, topic, |series| {
            if let Some((_message_model, subscription)) = of_members {
                let subscription = subscription.filter(|known| !known.data.class_filter_mode);
                series.filter = subscription.and_then(|known| known.filter.clone());
                series.active_ms = Some(self.clock.now_ms());
            }
            series.filter.clone()
        })
    }

    /// For members that may leave before the next sample.
    pub(crate) fn remember_filters(&self, group: &str) {
        for topic in self.clients.topics_of(group) {
            self.last_filter(group, &topic);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rates of arrival and consumption between two samples 10 s apart, during which 100 messages arrive. The first
    /// sample has a lag of 1,000, and the second has `lag` and `expired`.
    fn rates(
        history: &LagHistory,
        between: impl FnOnce(),
        lag: i64,
        expired: i64,
    ) -> Option<(f64, f64)> {
        let add = |at_ms, total_messages, lag, expired| {
            let sample = LagSample {
                at_ms,
                total_messages,
                lag,
                expired,
            };
            history.update("G", "T", |series| series.add_sample(sample))
        };
        add(0, 1000, 1000, 0);
        between();
        add(10_000, 1100, lag, expired).map(|flow| (flow.in_rate, flow.out_rate))
    }

    #[test]
    fn only_finished_messages_go_out() {
        // 500 messages leave the lag: in the first case they are consumed, and in the second they expire.
        assert_eq!(
            rates(&LagHistory::default(), || (), 600, 0),
            Some((10.0, 50.0))
        );
        assert_eq!(
            rates(&LagHistory::default(), || (), 600, 500),
            Some((10.0, 0.0))
        );
        let history = LagHistory::default();
        assert_eq!(
            rates(
                &history,
                || history.restart(("G", "T"), &QueueOffsets::new(), 1),
                0,
                0
            ),
            None
        );
    }
}
