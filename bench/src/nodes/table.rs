//! The Markdown table of results. Each cell has the median and the range of the rounds. Ratios and differences are
//! taken round by round.

use crate::measure::Report;
use crate::output::print_line;
use crate::ratios::print_row;
use crate::suite::median_and_range;

pub(super) struct Metric<T = Report> {
    name: &'static str,
    read: fn(&T) -> f64,
}

pub(super) const RATE: Metric = Metric::new("k/s", |report| report.rate() / 1e3);
pub(super) const CPU_PER_MILLION: Metric = Metric::new("CPU s a million", cpu_per_million);
pub(super) const CORES: Metric = Metric::new("CPU of all three, % of a core", |report| {
    cpu_per_million(report) / 1e6 * report.rate() * 100.0
});
pub(super) const DISK_WRITES: Metric = Metric::new("disk writes of all three, MB/s", |report| {
    report.server.map_or(f64::NAN, |usage| {
        usage.written_bytes as f64 / 1e6 / report.seconds
    })
});
pub(super) const P50: Metric = Metric::new("p50, ms", |report| latency_ms(report, 50.0));
pub(super) const P99: Metric = Metric::new("p99, ms", |report| latency_ms(report, 99.0));
pub(super) const P99_9: Metric = Metric::new("p99.9, ms", |report| latency_ms(report, 99.9));
pub(super) const SLOWEST: Metric =
    Metric::new("slowest send, ms", |report| latency_ms(report, 100.0));
pub(super) const REFUSED: Metric = Metric::new("refused sends", |report| report.failures as f64);

fn cpu_per_million(report: &Report) -> f64 {
    report
        .server
        .map_or(f64::NAN, |usage| usage.cpu_per_million)
}

fn latency_ms(report: &Report, percentile: f64) -> f64 {
    report.latency_micros(percentile) / 1e3
}

impl<T> Metric<T> {
    pub(super) const fn new(name: &'static str, read: fn(&T) -> f64) -> Self {
        Self { name, read }
    }

    pub(super) fn of(&self, rounds: &[T]) -> Vec<f64> {
        rounds.iter().map(self.read).collect()
    }

    pub(super) fn row(&self, load: &str, rounds: &[T]) -> Row {
        Row::new(format!("{load}: {}", self.name), self.of(rounds))
    }
}

#[must_use]
pub(super) struct Row {
    name: String,
    values: Vec<f64>,
    /// The last three cells, which stay empty without a baseline.
    comparison: [String; 3],
}

impl Row {
    pub(super) fn new(name: impl Into<String>, values: Vec<f64>) -> Self {
        Self {
            name: name.into(),
            values,
            comparison: Default::default(),
        }
    }

    pub(super) fn ratio_to(self, name: &str, baseline: Vec<f64>) -> Self {
        self.compare(name, baseline, '×', |value, other| value / other)
    }

    pub(super) fn difference_to(self, name: &str, baseline: Vec<f64>) -> Self {
        self.compare(name, baseline, 'Δ', |value, other| value - other)
    }

    fn compare(
        mut self,
        name: &str,
        baseline: Vec<f64>,
        symbol: char,
        relate: fn(f64, f64) -> f64,
    ) -> Self {
        let pairs = self.values.iter().zip(&baseline);
        let relation = cell(pairs.map(|(value, other)| relate(*value, *other)).collect());
        self.comparison = [
            name.to_owned(),
            cell(baseline),
            format!("{symbol} {relation}"),
        ];
        self
    }

    pub(super) fn print(self) -> anyhow::Result<()> {
        let [baseline_name, baseline, relation] = self.comparison;
        print_row(
            &self.name,
            [cell(self.values), baseline_name, baseline, relation],
        )
    }
}

fn cell(values: Vec<f64>) -> String {
    match values[..] {
        [value] => format!("{value:.2}"),
        _ => median_and_range(values, 2),
    }
}

pub(super) fn print_header() -> anyhow::Result<()> {
    print_line(format_args!(
        "| load | figure | compared with | figure | ratio (×) or difference (Δ) |\n|---|---|---|---|---|"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_compares_each_round_with_its_own_baseline() {
        let row = || Row::new("load", vec![2.0, 9.0, 4.0]);
        let baseline = || vec![1.0, 3.0, 4.0];
        assert_eq!(
            row().ratio_to("other", baseline()).comparison,
            ["other", "3.00 (1.00–4.00)", "× 2.00 (1.00–3.00)"]
        );
        assert_eq!(
            row().difference_to("other", baseline()).comparison[2],
            "Δ 1.00 (0.00–6.00)"
        );
    }
}
