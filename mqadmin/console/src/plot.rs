//! Draws the web console's time series as SVG plots and sparklines. Each `Series` is passed together with `times`,
//! which holds the time of each of its values, in ms.

use std::collections::VecDeque;
use std::fmt::Write as _;
use std::ops::Range;

use maud::{Markup, html};
use minimq_ops::output::text;

use super::page::number;
use super::samples::Series;

const WIDTH: f64 = 600.0;
const HEIGHT: f64 = 120.0;
/// Free space above and below the lines.
const MARGIN: f64 = 4.0;

/// A line's name, CSS class and values.
pub(super) type Line<'l> = (&'static str, &'static str, &'l Series);

fn highest(lines: &[Line<'_>]) -> f64 {
    let values = lines.iter().flat_map(|(.., values)| values.iter());
    values.flatten().copied().fold(0.0, f64::max)
}

/// The maximum of the value axis: a round number whose half is an integer.
fn axis_max(highest: f64) -> f64 {
    let unit = 10f64.powf(highest.max(1.0).log10().floor());
    let tops = [1.0, 2.0, 4.0, 6.0, 8.0].map(|factor| factor * unit);
    let axis_top = tops
        .into_iter()
        .find(|axis_top| *axis_top >= highest.max(2.0));
    axis_top.unwrap_or(10.0 * unit)
}

/// The longest interval, in ms, across which two samples are joined by a line: three times the median interval. A
/// longer one means that the console was not running.
fn max_connected_interval_ms(times: &VecDeque<i64>) -> i64 {
    let mut intervals: Vec<i64> = times
        .iter()
        .zip(times.iter().skip(1))
        .map(|(a, b)| b - a)
        .collect();
    // Ignore the first interval: the console takes its second sample early.
    if intervals.len() > 1 {
        intervals.remove(0);
    }
    intervals.sort_unstable();
    let median = intervals
        .get(intervals.len().saturating_sub(1) / 2)
        .copied()
        .unwrap_or(0);
    median.saturating_mul(3)
}

/// Consecutive samples without a gap, each as (x coordinate, value).
type Segment = Vec<(f64, f64)>;

fn segments(times: &VecDeque<i64>, values: &Series) -> Vec<Segment> {
    let (Some(first), Some(last)) = (times.front(), times.back()) else {
        return Vec::new();
    };
    let span = (last - first).max(1) as f64;
    let max_interval_ms = max_connected_interval_ms(times);
    let mut segments: Vec<Segment> = Vec::new();
    let mut previous_time = None;
    for (time, value) in times.iter().zip(values) {
        if let Some(value) = value {
            let point = ((time - first) as f64 / span * WIDTH, *value);
            let is_joined = previous_time
                .is_some_and(|previous_time: i64| time - previous_time <= max_interval_ms);
            match segments.last_mut() {
                Some(segment) if is_joined => segment.push(point),
                _ => segments.push(vec![point]),
            }
        }
        previous_time = value.map(|_| *time);
    }
    segments
}

/// The attribute `d` of an SVG path. `axis_top` is the value at the top of the plot.
fn svg_path_data(segments: &[Segment], axis_top: f64) -> String {
    let mut text = String::new();
    for segment in segments {
        for (at, (x, value)) in segment.iter().enumerate() {
            let y = HEIGHT - MARGIN - value / axis_top.max(1.0) * (HEIGHT - 2.0 * MARGIN);
            let command = if at == 0 { 'M' } else { 'L' };
            let _ = write!(text, "{command}{x:.1} {y:.1}");
        }
        // A single sample gets a line of no length, which browsers draw as a dot.
        if segment.len() == 1 {
            text.push_str("h0");
        }
    }
    text
}

/// The ranges of the time axis without samples. All lines of a plot are sampled together, so only the first is checked.
fn gaps(times: &VecDeque<i64>, lines: &[Line<'_>]) -> Vec<Range<f64>> {
    let mut gaps = Vec::new();
    let mut gap_start = 0.0;
    for segment in lines
        .iter()
        .take(1)
        .flat_map(|(.., values)| segments(times, values))
    {
        if let (Some((first_x, _)), Some((last_x, _))) = (segment.first(), segment.last()) {
            gaps.push(gap_start..*first_x);
            gap_start = *last_x;
        }
    }
    gaps.push(gap_start..WIDTH);
    gaps.retain(|gap| !gap.is_empty());
    gaps
}

fn drawing(times: &VecDeque<i64>, lines: &[Line<'_>], axis_top: f64, label: &str) -> Markup {
    html! {
        svg viewBox=(format!("0 0 {WIDTH} {HEIGHT}")) preserveAspectRatio="none" role="img" aria-label=(label) {
            @for gap in gaps(times, lines) {
                rect x=(format!("{:.1}", gap.start)) width=(format!("{:.1}", gap.end - gap.start)) height=(HEIGHT) {}
            }
            @for y in [MARGIN, HEIGHT / 2.0, HEIGHT - MARGIN] { line x2=(WIDTH) y1=(y) y2=(y) {} }
            @for (_, class, values) in lines {
                path class=(class) d=(svg_path_data(&segments(times, values), axis_top)) {}
            }
        }
    }
}

/// Small values keep two decimals, so that a low rate is not rounded to zero.
fn format_value(value: f64) -> String {
    if value < 10.0 && value.fract() != 0.0 {
        format!("{value:.2}")
    } else {
        number(value.round() as i64)
    }
}

/// The labels are outside the SVG drawing, because the drawing is stretched to the page's width.
pub(super) fn plot(title: &str, times: &VecDeque<i64>, lines: &[Line<'_>]) -> Markup {
    let time_of_day = |ms: i64| {
        let time = text::time_or_na(ms);
        time.split(' ').nth(1).unwrap_or_default().to_owned()
    };
    let has_reading = lines
        .iter()
        .any(|(.., values)| values.iter().any(Option::is_some));
    if times.len() < 2 || !has_reading {
        let reason = if times.len() < 2 {
            "The plot appears when the console has two samples."
        } else {
            "The console has no readings for this plot."
        };
        return html! { figure { figcaption { b { (title) } } p.empty { (reason) } } };
    }
    let newest = |values: &Series| {
        values
            .back()
            .copied()
            .flatten()
            .map_or("unknown".to_owned(), format_value)
    };
    let first = times[0];
    let last = times[times.len() - 1];
    let peak = format_value(highest(lines));
    let label = format!("{title}, peak {peak}");
    let axis_top = axis_max(highest(lines));
    html! {
        figure {
            figcaption {
                span { b { (title) } ", peak " (peak) }
                span {
                    @if !gaps(times, lines).is_empty() { span.key.gap { "no reading" } " " }
                    @for (name, class, values) in lines {
                        span class=(format!("key {class}")) { (name) " " (newest(values)) } " "
                    }
                }
            }
            div.plot {
                div.axis { @for value in [axis_top, axis_top / 2.0, 0.0] { span { (number(value as i64)) } } }
                (drawing(times, lines, axis_top, &label))
                div.scale { @for ms in [first, first.midpoint(last), last] { span { (time_of_day(ms)) } } }
            }
        }
    }
}

/// A small plot for a table cell. `format` writes a value with its unit.
pub(super) fn sparkline(
    times: &VecDeque<i64>,
    values: Option<&Series>,
    format: fn(i64) -> String,
) -> Markup {
    match values {
        Some(values) if times.len() > 1 => {
            let lines = [("", "", values)];
            let highest = highest(&lines);
            let label = format!("peak {}", format(highest as i64));
            html! { div.spark { (drawing(times, &lines, highest, &label)) span aria-hidden="true" { (label) } } }
        }
        _ => html! {},
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_spans_the_width_and_is_interrupted_where_samples_are_missing() {
        let times = VecDeque::from([0, 10, 20, 90, 100]);
        let values = Series::from([0.0, 5.0, 10.0, 10.0, 0.0].map(Some));
        let drawn = svg_path_data(&segments(&times, &values), 10.0);
        assert_eq!(
            drawn,
            "M0.0 116.0L60.0 60.0L120.0 4.0M540.0 4.0L600.0 116.0"
        );
        assert!(segments(&VecDeque::new(), &Series::new()).is_empty());
    }

    #[test]
    fn a_sample_without_a_reading_is_a_gap_and_a_single_reading_is_a_dot() {
        let times = VecDeque::from([0, 10, 20, 30, 40]);
        let values = Series::from([Some(10.0), Some(10.0), None, Some(0.0), None]);
        assert_eq!(
            svg_path_data(&segments(&times, &values), 10.0),
            "M0.0 4.0L150.0 4.0M450.0 116.0h0"
        );
        let lines = [("lag", "", &values)];
        assert_eq!(gaps(&times, &lines), [150.0..450.0, 450.0..600.0]);
        assert!(
            plot("Lag", &times, &lines)
                .into_string()
                .contains("lag unknown")
        );
    }

    #[test]
    fn the_early_second_sample_makes_no_gap() {
        let times = VecDeque::from([0, 2_000, 32_000]);
        assert_eq!(segments(&times, &Series::from([Some(1.0); 3])).len(), 1);
    }

    #[test]
    fn a_plot_needs_two_samples() {
        let mut times = VecDeque::from([5]);
        let mut values = Series::from([Some(1.0)]);
        assert_eq!(sparkline(&times, Some(&values), number).into_string(), "");
        times.push_back(6);
        values.push_back(Some(1234.0));
        let page = plot("Behind", &times, &[("Behind", "", &values)]).into_string();
        assert!(page.contains("peak 1,234"), "{page}");
        assert!(
            page.contains("<span>2,000</span><span>1,000</span><span>0</span>"),
            "{page}"
        );
    }

    #[test]
    fn the_scale_ends_at_a_round_number() {
        let tops = [0.0, 1.0, 2.5, 10.0, 41.0, 81.0, 1000.0].map(axis_max);
        assert_eq!(tops, [2.0, 2.0, 4.0, 10.0, 60.0, 100.0, 1000.0]);
    }
}
