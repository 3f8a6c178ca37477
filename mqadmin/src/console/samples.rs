//! The console's history, since no server keeps one: message rates, lag of consumer groups, lag of slaves.

use std::collections::{BTreeMap, VecDeque};

use minimq_protocol::body::ConsumeStats;

use crate::context::Context;
use crate::failure::Failure;
use crate::queries::brokers::{first_rate, number};
use crate::queries::overview::{BrokerState, broker_states};
use crate::queries::progress::is_shown;
use crate::text;

/// Samples that are kept: one hour at the default interval.
const KEPT: usize = 120;
/// Most groups whose lag is kept, and most slaves. Both together take at most 4 MB.
const MAX_LAGS: usize = 2_000;

/// The progress of a group in all its topics together.
#[derive(Debug, Default, Clone, Copy, PartialEq)]
pub(super) struct Progress {
    /// Messages not consumed.
    pub(super) behind: i64,
    /// Messages consumed per second.
    pub(super) rate: f64,
    pub(super) topics: usize,
}

/// The progress of all groups by name, and the errors of masters that did not answer. Sends one request to each master. `of`: counts
/// only this topic.
pub(super) async fn groups(
    cx: &Context,
    masters: &[String],
    of: Option<&str>,
) -> Result<(BTreeMap<String, Progress>, Vec<String>), Failure> {
    let (answers, missing) = cx
        .each(masters, |addr| cx.admin.broker_consume_stats(addr, false))
        .await?;
    let mut groups: BTreeMap<String, Progress> = BTreeMap::new();
    let parts = answers
        .into_iter()
        .flat_map(|(_, list)| list.consume_stats_list);
    for (group, topics) in parts.flatten().filter(|(group, _)| is_shown(group)) {
        let all = groups.entry(group).or_default();
        all.topics = all.topics.max(topics.len());
        let is_wanted = |topic: &ConsumeStats| {
            let mut queues = topic.offset_table.keys();
            of.is_none_or(|of| queues.any(|queue| queue.topic == of))
        };
        for topic in topics.into_iter().filter(is_wanted) {
            all.rate += topic.consume_tps;
            // A client may have committed any number as offset, so the sum must not overflow.
            let behind = topic
                .offset_table
                .values()
                .map(|queue| queue.broker_offset.saturating_sub(queue.consumer_offset));
            all.behind = behind.fold(all.behind, i64::saturating_add);
        }
    }
    Ok((groups, missing))
}

pub(super) async fn masters(cx: &Context) -> Result<Vec<String>, Failure> {
    let places = cx.places(None).await?.into_iter();
    Ok(places
        .filter(|place| place.id == 0)
        .map(|place| place.addr)
        .collect())
}

/// One value per sample.
pub(super) type Series = VecDeque<f64>;

/// The lag by name, of groups or slaves that had any.
#[derive(Debug, Default)]
pub(super) struct Lags(BTreeMap<String, Series>);

impl Lags {
    /// Adds a sample. `known`: number of samples before it.
    fn add(&mut self, known: usize, now: &BTreeMap<String, i64>) {
        for (name, series) in &mut self.0 {
            series.push_back(now.get(name).map_or(0.0, |behind| *behind as f64));
        }
        for (name, behind) in now.iter().filter(|(_, behind)| **behind > 0) {
            if self.0.len() < MAX_LAGS && !self.0.contains_key(name) {
                let mut series = Series::from(vec![0.0; known]);
                series.push_back(*behind as f64);
                self.0.insert(name.clone(), series);
            }
        }
        for series in self.0.values_mut().filter(|series| series.len() > KEPT) {
            series.pop_front();
        }
        // Entries without any lag in the kept time make room for others.
        self.0
            .retain(|_, series| series.iter().any(|behind| *behind > 0.0));
    }

    /// `None` if there was no lag, or if too many others have one.
    pub(super) fn of(&self, name: &str) -> Option<&Series> {
        self.0.get(name)
    }

    /// The entries with the largest lag at the last sample.
    pub(super) fn furthest(&self, count: usize) -> Vec<(&str, i64, &Series)> {
        let last = |series: &Series| series.back().copied().unwrap_or(0.0) as i64;
        let all = self.0.iter();
        let mut all: Vec<_> = all
            .map(|(name, series)| (&**name, last(series), series))
            .filter(|(_, behind, _)| *behind > 0)
            .collect();
        all.sort_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(b.0)));
        all.truncate(count);
        all
    }
}

/// How many messages each master has received and delivered since its start, by address.
type Totals = BTreeMap<String, (i64, i64)>;

/// Messages received and delivered per second between two samples. New masters, and counters that a restart has reset,
/// add nothing.
fn rates(before: &Totals, now: &Totals, elapsed_ms: i64) -> (f64, f64) {
    let rate =
        |old: i64, new: i64| new.saturating_sub(old).max(0) as f64 * 1000.0 / elapsed_ms as f64;
    let (mut incoming, mut outgoing) = (0.0, 0.0);
    for (addr, new) in now {
        if let Some(old) = before.get(addr) {
            incoming += rate(old.0, new.0);
            outgoing += rate(old.1, new.1);
        }
    }
    (incoming, outgoing)
}

/// The samples of the last hour.
#[derive(Debug, Default)]
pub(super) struct Samples {
    /// ms since 1970.
    pub(super) times: VecDeque<i64>,
    /// Messages per second that producers sent.
    pub(super) incoming: Series,
    /// Messages per second that consumers got.
    pub(super) outgoing: Series,
    /// Messages that groups have not consumed.
    pub(super) groups: Lags,
    /// Bytes that slaves lack, by address.
    pub(super) slaves: Lags,
    /// Whether the last attempt to take a sample failed.
    pub(super) is_outdated: bool,
    /// The totals at the last sample.
    totals: Totals,
}

/// The figures of the cluster at one moment.
pub(super) struct Sample {
    time_ms: i64,
    /// The rates that the brokers report. They cover only the last 10 s, so they are used only without an earlier sample.
    recent_rates: (f64, f64),
    totals: Totals,
    groups: BTreeMap<String, i64>,
    slaves: BTreeMap<String, i64>,
}

/// Takes a sample, with two requests to each master and one to each slave. `None` if a master does not answer, because the sums would
/// be wrong.
pub(super) async fn take(cx: &Context) -> Result<Option<Sample>, Failure> {
    let brokers = broker_states(cx).await?;
    let masters: Vec<&BrokerState> = brokers.iter().filter(|one| one.place.id == 0).collect();
    let addrs: Vec<String> = masters.iter().map(|one| one.place.addr.clone()).collect();
    let (groups, missing) = groups(cx, &addrs, None).await?;
    if !missing.is_empty() || masters.iter().any(|one| one.figures.is_err()) {
        return Ok(None);
    }
    let sum = |key| {
        let figures = masters.iter().filter_map(|one| one.figures.as_ref().ok());
        figures.map(|table| first_rate(table, key)).sum()
    };
    let totals = masters.iter().filter_map(|one| {
        let table = one.figures.as_ref().ok()?;
        let received = number(table, "msgPutTotalTodayNow");
        let delivered = number(table, "msgGetTotalTodayNow");
        Some((one.place.addr.clone(), (received, delivered)))
    });
    let groups = groups.into_iter().map(|(group, now)| (group, now.behind));
    let slaves = brokers
        .iter()
        .filter_map(|one| Some((one.place.addr.clone(), one.missing?)));
    Ok(Some(Sample {
        time_ms: text::now_ms(),
        recent_rates: (sum("putTps"), sum("getTransferedTps")),
        totals: totals.collect(),
        groups: groups.collect(),
        slaves: slaves.collect(),
    }))
}

impl Samples {
    pub(super) fn add(&mut self, sample: &Sample) {
        self.is_outdated = false;
        let known = self.times.len();
        let (incoming, outgoing) = match self.times.back() {
            Some(&last) if last < sample.time_ms => {
                rates(&self.totals, &sample.totals, sample.time_ms - last)
            }
            _ => sample.recent_rates,
        };
        self.totals.clone_from(&sample.totals);
        self.times.push_back(sample.time_ms);
        self.incoming.push_back(incoming);
        self.outgoing.push_back(outgoing);
        self.groups.add(known, &sample.groups);
        self.slaves.add(known, &sample.slaves);
        if self.times.len() > KEPT {
            self.times.pop_front();
            self.incoming.pop_front();
            self.outgoing.pop_front();
        }
    }

    /// A notice for pages with plots, if the newest samples are missing.
    pub(super) fn outdated_notice(&self) -> Option<String> {
        let last = self.times.back().filter(|_| self.is_outdated)?;
        let last = text::time_or_na(*last);
        Some(format!(
            "plots and lags are from {last}, because not every master answers"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(time_ms: i64, groups: &[(&str, i64)]) -> Sample {
        let groups = groups
            .iter()
            .map(|(group, behind)| ((*group).to_owned(), *behind));
        Sample {
            time_ms,
            recent_rates: (1.0, 2.0),
            totals: Totals::new(),
            groups: groups.collect(),
            slaves: BTreeMap::from([("127.0.0.1:10921".to_owned(), time_ms)]),
        }
    }

    #[test]
    fn rates_count_all_messages_between_two_samples() {
        let mut samples = Samples::default();
        let steps = [
            (0, "a", (100, 100)),
            (30_000, "a", (400, 250)),
            // The master has restarted, and then another one takes its place.
            (60_000, "a", (0, 0)),
            (90_000, "b", (9_000, 9_000)),
        ];
        for (time_ms, master, totals) in steps {
            samples.add(&Sample {
                totals: Totals::from([(master.to_owned(), totals)]),
                ..sample(time_ms, &[])
            });
        }
        assert_eq!(samples.incoming, [1.0, 10.0, 0.0, 0.0]);
        assert_eq!(samples.outgoing, [2.0, 5.0, 0.0, 0.0]);
    }

    #[test]
    fn every_series_has_a_value_for_every_time() {
        let mut samples = Samples {
            is_outdated: true,
            ..Samples::default()
        };
        assert_eq!(samples.outdated_notice(), None, "there are no plots yet");
        samples.add(&sample(1, &[("early", 5)]));
        assert_eq!(samples.outdated_notice(), None);
        samples.add(&sample(2, &[("early", 3), ("late", 9), ("never", 0)]));
        samples.add(&sample(3, &[("late", 4)]));
        assert_eq!(samples.groups.of("early").unwrap(), &[5.0, 3.0, 0.0]);
        assert_eq!(samples.groups.of("late").unwrap(), &[0.0, 9.0, 4.0]);
        assert!(samples.groups.of("never").is_none());
        assert_eq!(
            samples.slaves.of("127.0.0.1:10921").unwrap(),
            &[1.0, 2.0, 3.0]
        );
        let furthest = samples.groups.furthest(9);
        assert_eq!(furthest.len(), 1);
        assert_eq!((furthest[0].0, furthest[0].1), ("late", 4));
    }

    #[test]
    fn samples_and_groups_are_limited_and_groups_without_lag_make_room() {
        let mut samples = Samples::default();
        let names: Vec<String> = (0..=MAX_LAGS).map(|n| format!("g{n:05}")).collect();
        let all: Vec<(&str, i64)> = names.iter().map(|name| (&**name, 1)).collect();
        samples.add(&sample(0, &all));
        assert_eq!(samples.groups.0.len(), MAX_LAGS);
        // The old groups are dropped when their lag is no longer in any kept sample.
        for time in 1..=KEPT + 1 {
            samples.add(&sample(time as i64, &[("other", 1)]));
        }
        assert_eq!((samples.times.len(), samples.times[0]), (KEPT, 2));
        assert_eq!(samples.incoming.len(), KEPT);
        assert_eq!(samples.groups.0.keys().collect::<Vec<_>>(), ["other"]);
        assert_eq!(samples.groups.of("other").unwrap().len(), KEPT);
    }
}
