//! Encodes a server's metrics for a Prometheus scrape. Each metric may have a limited number of series. Further ones
//! are dropped and counted.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use minimq_protocol::report::health::{Impact, ProblemKind, ProblemList};
use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use super::{Monitored, keys, process};
use crate::escape::escape_lines;

/// The names of the metrics that exceeded the limit, each with the number of dropped series.
type DroppedSeries = Vec<(String, u64)>;

/// The writer to which a server adds its metrics during a scrape.
pub struct Series<'a> {
    encoder: DescriptorEncoder<'a>,
    limit: usize,
    dropped_series: DroppedSeries,
}

/// A value of a series: `u64` is a counter, `i64` and `f64` are gauges.
pub trait Figure {
    const TYPE: MetricType;

    /// Writes the value.
    ///
    /// # Errors
    /// Writing failed.
    fn encode(&self, encoder: &mut MetricEncoder<'_>) -> fmt::Result;
}

impl Figure for u64 {
    const TYPE: MetricType = MetricType::Counter;

    fn encode(&self, encoder: &mut MetricEncoder<'_>) -> fmt::Result {
        encoder.encode_counter::<NoLabelSet, _, f64>(self, None)
    }
}

impl Figure for i64 {
    const TYPE: MetricType = MetricType::Gauge;

    fn encode(&self, encoder: &mut MetricEncoder<'_>) -> fmt::Result {
        encoder.encode_gauge(self)
    }
}

impl Figure for f64 {
    const TYPE: MetricType = MetricType::Gauge;

    fn encode(&self, encoder: &mut MetricEncoder<'_>) -> fmt::Result {
        encoder.encode_gauge(self)
    }
}

/// A counter with fractions, for example of seconds.
#[derive(Debug, Clone, Copy)]
pub struct Total(pub f64);

impl Figure for Total {
    const TYPE: MetricType = MetricType::Counter;

    fn encode(&self, encoder: &mut MetricEncoder<'_>) -> fmt::Result {
        encoder.encode_counter::<NoLabelSet, _, f64>(&self.0, None)
    }
}

/// A value with the label `quantile`. Its metric has the type `unknown`, because a gauge must not have that label and
/// the encoder does not support summaries.
#[derive(Debug, Clone, Copy)]
pub struct Quantile(pub f64);

impl Figure for Quantile {
    const TYPE: MetricType = MetricType::Unknown;

    fn encode(&self, encoder: &mut MetricEncoder<'_>) -> fmt::Result {
        encoder.encode_gauge(&self.0)
    }
}

/// A Prometheus histogram.
#[derive(Debug, Clone)]
pub struct Histogram {
    pub sum: f64,
    /// The buckets: each has its upper bound and its count, which is not cumulative. The last bound is infinite.
    pub classes: Vec<(f64, u64)>,
}

impl Figure for Histogram {
    const TYPE: MetricType = MetricType::Histogram;

    fn encode(&self, encoder: &mut MetricEncoder<'_>) -> fmt::Result {
        let count = self.classes.iter().map(|(_, count)| count).sum();
        encoder.encode_histogram::<NoLabelSet>(self.sum, count, &self.classes, None)
    }
}

/// The writer for the series of one metric.
pub struct Family<'s, F> {
    name: &'s str,
    encoder: MetricEncoder<'s>,
    /// How many more series this metric may have.
    remaining: usize,
    dropped: u64,
    dropped_series: &'s mut DroppedSeries,
    sample: std::marker::PhantomData<fn(F)>,
}

impl Series<'_> {
    /// Starts a metric, to which the caller then adds series. `_total` is appended to the names of counters.
    ///
    /// # Errors
    /// Writing failed.
    pub fn family<'s, F: Figure>(
        &'s mut self,
        name: &'s str,
        help: &str,
    ) -> Result<Family<'s, F>, fmt::Error> {
        Ok(Family {
            name,
            encoder: self.encoder.encode_descriptor(name, help, None, F::TYPE)?,
            remaining: self.limit,
            dropped: 0,
            dropped_series: &mut self.dropped_series,
            sample: std::marker::PhantomData,
        })
    }

    fn write_health(&mut self, list: &ProblemList) -> fmt::Result {
        let help = "1 while this server can do its job; /readyz says why not";
        self.one(
            "minimq_healthy",
            help,
            i64::from(list.failures().next().is_none()),
        )?;
        // Write a series for each impact even if its count is 0, so that a query can distinguish "no problems" from "no
        // data".
        let mut counts: BTreeMap<_, i64> = Impact::ALL
            .iter()
            .map(|impact| ((*impact, ProblemKind::Server), 0))
            .collect();
        for problem in &list.problems {
            *counts.entry((problem.impact, problem.kind)).or_default() += 1;
        }
        let mut family = self.family("minimq_problems", "Problems that /readyz lists")?;
        counts.into_iter().try_for_each(|((impact, kind), count)| {
            family.add(
                [
                    ("problem_impact", impact.as_str()),
                    ("problem_kind", kind.as_str()),
                ],
                count,
            )
        })
    }

    /// Writes a metric without labels.
    ///
    /// # Errors
    /// Writing failed.
    pub fn one<F: Figure>(&mut self, name: &str, help: &str, sample: F) -> fmt::Result {
        self.family(name, help)?.add([], sample)
    }
}

impl<F: Figure> Family<'_, F> {
    /// Adds a series.
    ///
    /// # Errors
    /// Writing failed.
    pub fn add<const N: usize>(&mut self, labels: [(&str, &str); N], sample: F) -> fmt::Result {
        // Every built-in label name must be in `RESERVED_LABELS`, so that the labels that operators configure cannot
        // collide with it.
        debug_assert!(
            labels
                .iter()
                .all(|(name, _)| keys::RESERVED_LABELS.contains(name))
        );
        if self.remaining == 0 {
            self.dropped += 1;
            return Ok(());
        }
        self.remaining -= 1;
        if N == 0 {
            return sample.encode(&mut self.encoder);
        }
        // The encoder escapes line feeds, but no other control character.
        let labels = labels.map(|(name, value)| (name, escape_lines(value)));
        sample.encode(&mut self.encoder.encode_family(&labels)?)
    }
}

impl<F> Drop for Family<'_, F> {
    fn drop(&mut self) {
        if self.dropped > 0 {
            self.dropped_series
                .push((self.name.to_owned(), self.dropped));
        }
    }
}

struct ScrapeCollector {
    monitored: Arc<dyn Monitored>,
    limit: usize,
    dropped_series: Arc<Mutex<DroppedSeries>>,
}

impl fmt::Debug for ScrapeCollector {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("ScrapeCollector").finish_non_exhaustive()
    }
}

impl Collector for ScrapeCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut series = Series {
            encoder,
            limit: self.limit,
            dropped_series: DroppedSeries::new(),
        };
        series.write_health(&self.monitored.problems())?;
        self.monitored.figures(&mut series)?;
        process::write_metrics(&mut series)?;
        let dropped_series = std::mem::take(&mut series.dropped_series);
        let mut family = series.family(
            "minimq_metrics_series_left_out",
            "Series beyond metricsOtelCardinalityLimit",
        )?;
        for (name, count) in &dropped_series {
            family.add(
                [("metric", name)],
                i64::try_from(*count).unwrap_or(i64::MAX),
            )?;
        }
        drop(family);
        *self.dropped_series.lock() = dropped_series;
        Ok(())
    }
}

/// Returns the text of all metrics, and the metrics that had too many series.
pub(super) fn write(
    monitored: Arc<dyn Monitored>,
    labels: &[(String, String)],
    limit: usize,
    open_metrics: bool,
) -> Result<(String, DroppedSeries), fmt::Error> {
    let labels = labels.iter().cloned();
    let labels = labels.map(|(name, value)| (Cow::Owned(name), Cow::Owned(value)));
    let mut registry = Registry::with_labels(labels);
    let dropped_series = Arc::new(Mutex::default());
    registry.register_collector(Box::new(ScrapeCollector {
        monitored,
        limit,
        dropped_series: dropped_series.clone(),
    }));
    let mut text = String::new();
    if open_metrics {
        prometheus_client::encoding::text::encode(&mut text, &registry)?;
    } else {
        prometheus_client::encoding::prometheus_text::encode(&mut text, &registry)?;
    }
    let dropped_series = std::mem::take(&mut *dropped_series.lock());
    Ok((text, dropped_series))
}

#[cfg(test)]
mod tests {
    use super::*;

    struct OddTopic;

    impl Monitored for OddTopic {
        fn ready(&self) -> Result<(), String> {
            Ok(())
        }

        fn figures(&self, series: &mut Series<'_>) -> fmt::Result {
            series
                .family("lag", "Lag")?
                .add([("topic", "a\x1b\r\n\"")], 1_i64)
        }
    }

    #[test]
    fn a_label_has_no_control_character() {
        for open_metrics in [false, true] {
            let (text, _) = write(Arc::new(OddTopic), &[], 10, open_metrics).unwrap();
            assert!(
                text.contains(r#"lag{topic="a\\u001b\\r\n\""} 1"#),
                "{text:?}"
            );
        }
    }
}
