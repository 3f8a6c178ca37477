//! Helpers for comparative benchmarks. They measure the candidates alternately, so that drift in the machine's speed
//! affects all alike, and print the results and their ratios as Markdown tables.

use std::time::Duration;

use crate::measure::total_cpu_seconds;
use crate::output::print_line;
use crate::suite::median_and_range;

/// A table row: the workload's label, the baseline's label, and `[workload, baseline]` results for each round.
pub(crate) type Comparison = (&'static str, &'static str, Vec<[f64; 2]>);

/// The number of rounds after which the two servers under comparison are replaced by freshly started ones.
pub(crate) const ROUNDS_PER_START: u32 = 10;

/// Returns `[measure(0), measure(1)]` for each round. The side that runs first alternates between rounds.
pub(crate) fn measure_alternately<T>(
    rounds: u32,
    mut measure: impl FnMut(usize) -> anyhow::Result<T>,
) -> anyhow::Result<Vec<[T; 2]>> {
    let round = |round: u32| {
        let first = round as usize % 2;
        let mut pair = [measure(first)?, measure(1 - first)?];
        // Index 0 is always side 0.
        pair.rotate_left(first);
        Ok(pair)
    };
    (0..rounds).map(round).collect()
}

pub(crate) fn extract_metric<T>(pairs: &[[T; 2]], metric: impl Fn(&T) -> f64) -> Vec<[f64; 2]> {
    pairs
        .iter()
        .map(|pair| pair.each_ref().map(&metric))
        .collect()
}

pub(crate) fn print_comparison_header() -> anyhow::Result<()> {
    print_line(format_args!(
        "| load | figure | compared with | figure | ratio |\n|---|---|---|---|---|"
    ))
}

pub(crate) fn print_comparison((name, baseline_name, pairs): Comparison) -> anyhow::Result<()> {
    let summarize = |metric: fn(&[f64; 2]) -> f64, digits| {
        median_and_range(pairs.iter().map(metric).collect(), digits)
    };
    let value = summarize(|[value, _]| *value, 1);
    let baseline_value = summarize(|[_, other]| *other, 1);
    let ratio = summarize(|[value, other]| value / other, 2);
    print_line(format_args!(
        "| {name} | {value} | {baseline_name} | {baseline_value} | {ratio} |"
    ))
}

/// The median of some numbers, and the bounds between which the true median lies with a confidence of 95 %.
fn median_with_confidence(mut numbers: Vec<f64>) -> String {
    numbers.sort_by(f64::total_cmp);
    let count = numbers.len();
    // The number of samples below the true median is binomial, with mean n/2 and standard deviation sqrt(n)/2. The
    // interval extends 1.96 standard deviations to each side of the middle rank.
    let excluded_per_side =
        (count as f64 / 2.0 - 1.96 * (count as f64).sqrt() / 2.0).max(0.0) as usize;
    let [low, middle, high] =
        [excluded_per_side, count / 2, count - 1 - excluded_per_side].map(|at| numbers[at]);
    format!("{middle:.3} ({low:.3}–{high:.3})")
}

/// Prints each workload's median ratio with its confidence interval. With many rounds, the minimum and maximum would
/// say little.
pub(crate) fn print_median_ratios<const N: usize>(
    baseline: &str,
    loads: [(&str, Vec<[f64; 2]>); N],
) -> anyhow::Result<()> {
    print_line(format_args!(
        "| load | rounds | rate relative to {baseline}: median (95 % confidence) |\n|---|---|---|"
    ))?;
    for (name, pairs) in loads {
        let ratios = Vec::from_iter(pairs.iter().map(|[value, other]| value / other));
        print_row(
            name,
            [ratios.len().to_string(), median_with_confidence(ratios)],
        )?;
    }
    Ok(())
}

/// Waits up to 10 s until these processes use less than a fifth of a core. A JVM goes on compiling after its load has
/// ended, and would slow the next system.
pub(crate) fn wait_until_idle(pids: &[u32]) -> anyhow::Result<()> {
    let period = Duration::from_millis(200);
    for _ in 0..50 {
        let before = total_cpu_seconds(pids)?;
        std::thread::sleep(period);
        if total_cpu_seconds(pids)? - before < period.as_secs_f64() / 5.0 {
            break;
        }
    }
    Ok(())
}

pub(crate) fn print_row<const N: usize>(name: &str, cells: [String; N]) -> anyhow::Result<()> {
    print_line(format_args!("| {name} | {} |", cells.join(" | ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_estimate_of_a_hundred_numbers_spans_their_middle_fifth() {
        let numbers = (1..=100).rev().map(f64::from).collect();
        assert_eq!(median_with_confidence(numbers), "51.000 (41.000–60.000)");
        assert_eq!(median_with_confidence(vec![2.0]), "2.000 (2.000–2.000)");
    }
}
