//! The in-memory history behind the web console's plots: message rates, consumer lag and replication lag. The console
//! samples these itself, because no server keeps a history.

use std::collections::{BTreeMap, VecDeque};

use minimq_ops::queries::brokers::number;

use super::reading::StatsSnapshot;

/// One hour at the default interval.
const MAX_SAMPLES: usize = 120;
/// Maximum number of groups, and separately of slaves, whose lag is kept. Each series takes 2 KiB.
const MAX_LAG_SERIES: usize = 2_000;

/// One value per sample; `None` where there was no reading.
pub(super) type Series = VecDeque<Option<f64>>;

fn push_bounded<T>(values: &mut VecDeque<T>, value: T) {
    if values.len() == MAX_SAMPLES {
        values.pop_front();
    }
    values.push_back(value);
}

/// The lag of groups or slaves, by name.
#[derive(Debug, Default)]
pub(super) struct LagHistory(BTreeMap<String, Series>);

impl LagHistory {
    /// Adds a sample. A new series is first padded with `previous_samples` empty values, so that it lines up with the
    /// others.
    fn add(&mut self, previous_samples: usize, current_lags: &BTreeMap<String, i64>) {
        let newcomers = current_lags
            .iter()
            .filter(|(name, _)| !self.0.contains_key(*name));
        let (behind, up_to_date): (Vec<_>, Vec<_>) = newcomers.partition(|(_, lag)| **lag > 0);
        for (name, series) in &mut self.0 {
            push_bounded(series, current_lags.get(name).map(|lag| *lag as f64));
        }
        self.0
            .retain(|_, series| series.iter().any(Option::is_some));
        self.make_room(behind.len());
        let room = MAX_LAG_SERIES - self.0.len();
        for (name, lag) in behind.into_iter().chain(up_to_date).take(room) {
            let mut series = Series::with_capacity(MAX_SAMPLES);
            series.resize(previous_samples, None);
            push_bounded(&mut series, Some(*lag as f64));
            self.0.insert(name.clone(), series);
        }
    }

    /// Evicts series that show no lag at all, until `needed` new series fit.
    fn make_room(&mut self, needed: usize) {
        let mut surplus = (self.0.len() + needed).saturating_sub(MAX_LAG_SERIES);
        self.0.retain(|_, series| {
            let stays = surplus == 0 || series.iter().flatten().any(|lag| *lag > 0.0);
            if !stays {
                surplus -= 1;
            }
            stays
        });
    }

    /// `None` if no sample has the group or slave, or if its series did not fit within `MAX_LAG_SERIES`.
    pub(super) fn series(&self, name: &str) -> Option<&Series> {
        self.0.get(name)
    }
}

/// How many messages a master has received and delivered since its start.
#[derive(Debug)]
struct Counters {
    started_ms: i64,
    received: i64,
    delivered: i64,
}

/// By the master's address.
type Totals = BTreeMap<String, Counters>;

/// Messages received and delivered per second between two samples. `None` if a master has restarted or changed, because
/// its counters do not cover that time.
fn rates(before: &Totals, now: &Totals, elapsed_ms: i64) -> Option<(f64, f64)> {
    if elapsed_ms <= 0 || now.is_empty() || before.len() != now.len() {
        return None;
    }
    let rate =
        |old: i64, new: i64| new.saturating_sub(old).max(0) as f64 * 1000.0 / elapsed_ms as f64;
    let mut incoming = 0.0;
    let mut outgoing = 0.0;
    for (addr, new) in now {
        let old = before
            .get(addr)
            .filter(|old| old.started_ms == new.started_ms)?;
        incoming += rate(old.received, new.received);
        outgoing += rate(old.delivered, new.delivered);
    }
    Some((incoming, outgoing))
}

/// The values of one `StatsSnapshot` that the plots need. If a master did not answer, the sums over all masters are
/// omitted, because they would be too low.
#[derive(Default)]
pub(super) struct Sample {
    time_ms: i64,
    totals: Totals,
    lag: Option<i64>,
    group_lags: BTreeMap<String, i64>,
    slave_lag_bytes: BTreeMap<String, i64>,
}

impl Sample {
    pub(super) fn empty(time_ms: i64) -> Self {
        Self {
            time_ms,
            ..Self::default()
        }
    }

    pub(super) fn of(snapshot: &StatsSnapshot) -> Self {
        let mut sample = Self::empty(snapshot.time_ms);
        for broker in &snapshot.brokers {
            if let Some(bytes) = broker.lag_bytes {
                sample
                    .slave_lag_bytes
                    .insert(broker.address.addr.clone(), bytes);
            }
        }
        if snapshot.has_all_stats() {
            for (addr, stats) in snapshot.master_stats() {
                let counters = Counters {
                    started_ms: number(stats, "bootTimestamp"),
                    // Despite their RocketMQ names, these count from the broker's start.
                    received: number(stats, "msgPutTotalTodayNow"),
                    delivered: number(stats, "msgGetTotalTodayNow"),
                };
                sample.totals.insert(addr.to_owned(), counters);
            }
        }
        if snapshot.has_all_groups() {
            sample.lag = Some(snapshot.total_lag());
            for group in &snapshot.groups {
                sample
                    .group_lags
                    .insert(group.group.clone(), group.total.messages);
            }
        }
        sample
    }
}

#[derive(Debug, Default)]
pub(super) struct Samples {
    /// The time of each sample, in ms since 1970.
    pub(super) times: VecDeque<i64>,
    /// Messages per second that producers sent.
    pub(super) incoming: Series,
    /// Messages per second that consumers got.
    pub(super) outgoing: Series,
    /// The lag of all groups together.
    pub(super) lag: Series,
    /// Each group's lag, in messages.
    pub(super) groups: LagHistory,
    /// Each slave's lag in bytes, by address.
    pub(super) slaves: LagHistory,
    /// The time of the last sample to which every master contributed.
    pub(super) last_complete_ms: Option<i64>,
    /// The totals at the last sample.
    totals: Totals,
}

impl Samples {
    pub(super) fn add(&mut self, sample: Sample) {
        let previous_samples = self.times.len();
        let elapsed_ms = self.times.back().map_or(0, |last| sample.time_ms - last);
        let (incoming, outgoing) = rates(&self.totals, &sample.totals, elapsed_ms).unzip();
        for (series, rate) in [
            (&mut self.incoming, incoming),
            (&mut self.outgoing, outgoing),
        ] {
            // A rate needs two samples, so the first sample has none. Give it the rate of the second, so that a plot
            // does not begin with a gap.
            if let Some(first_rate @ None) = series.back_mut()
                && previous_samples == 1
            {
                *first_rate = rate;
            }
            push_bounded(series, rate);
        }
        push_bounded(&mut self.times, sample.time_ms);
        push_bounded(&mut self.lag, sample.lag.map(|lag| lag as f64));
        self.groups.add(previous_samples, &sample.group_lags);
        self.slaves.add(previous_samples, &sample.slave_lag_bytes);
        self.totals = sample.totals;
        if sample.lag.is_some() {
            self.last_complete_ms = Some(sample.time_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(time_ms: i64, groups: &[(&str, i64)]) -> Sample {
        let groups = groups
            .iter()
            .map(|(group, lag)| ((*group).to_owned(), *lag));
        Sample {
            lag: Some(1),
            group_lags: groups.collect(),
            ..Sample::empty(time_ms)
        }
    }

    #[test]
    fn a_rate_is_known_only_between_two_samples_of_the_same_masters() {
        let mut samples = Samples::default();
        let steps = [
            (0, "a", 1, 100),
            (30_000, "a", 1, 400),
            // The master has restarted, and then another one takes its place.
            (60_000, "a", 2, 500),
            (90_000, "b", 2, 9_000),
            (120_000, "b", 2, 9_000),
        ];
        for (time_ms, master, started_ms, received) in steps {
            let counters = Counters {
                started_ms,
                received,
                delivered: received / 2,
            };
            let totals = Totals::from([(master.to_owned(), counters)]);
            samples.add(Sample {
                totals,
                ..Sample::empty(time_ms)
            });
        }
        // No master answers.
        samples.add(Sample::empty(150_000));
        samples.add(Sample::empty(180_000));
        assert_eq!(
            samples.incoming,
            [Some(10.0), Some(10.0), None, None, Some(0.0), None, None]
        );
        assert_eq!(samples.outgoing[1], Some(5.0));
    }

    #[test]
    fn a_lag_that_was_not_read_differs_from_zero() {
        let mut samples = Samples::default();
        samples.add(sample(1, &[("early", 0)]));
        samples.add(sample(2, &[("early", 3), ("late", 9)]));
        samples.add(sample(3, &[("late", 0)]));
        samples.add(Sample::empty(4));
        assert_eq!(
            samples.groups.series("early").unwrap(),
            &[Some(0.0), Some(3.0), None, None]
        );
        assert_eq!(
            samples.groups.series("late").unwrap(),
            &[None, Some(9.0), Some(0.0), None]
        );
        assert_eq!(samples.last_complete_ms, Some(3));
    }

    #[test]
    fn samples_and_groups_are_limited_and_groups_without_lag_make_room() {
        let mut samples = Samples::default();
        let names: Vec<String> = (0..=MAX_LAG_SERIES).map(|n| format!("g{n:05}")).collect();
        let all: Vec<(&str, i64)> = names.iter().map(|name| (&**name, 0)).collect();
        samples.add(sample(0, &all));
        samples.add(sample(1, &[("other", 1)]));
        assert_eq!(samples.groups.0.len(), MAX_LAG_SERIES);
        assert!(samples.groups.series("other").is_some());
        // The old groups are dropped when no kept sample has them.
        for time in 2..=MAX_SAMPLES + 1 {
            samples.add(sample(time as i64, &[("other", 1)]));
        }
        assert_eq!((samples.times.len(), samples.times[0]), (MAX_SAMPLES, 2));
        assert_eq!(samples.incoming.len(), MAX_SAMPLES);
        assert_eq!(samples.groups.0.keys().collect::<Vec<_>>(), ["other"]);
        assert_eq!(samples.groups.series("other").unwrap().len(), MAX_SAMPLES);
    }
}
