//! The table of `features`. Failed rows come first, and then those that are furthest behind the best interface.

use std::fmt;

use crate::measure::Report;
use crate::options::{BodyKind, Feature, Interface, name_of};
use crate::output::print_line;

pub(super) struct Row {
    pub(super) feature: Feature,
    pub(super) body: BodyKind,
    pub(super) interface: Interface,
    pub(super) outcome: Outcome,
}

pub(super) enum Outcome {
    Measured(Box<Report>),
    Failed,
    /// The interface does not have the feature.
    Lacking,
}

impl Row {
    fn rate(&self) -> f64 {
        match &self.outcome {
            Outcome::Measured(report) => report.rate(),
            Outcome::Failed | Outcome::Lacking => 0.0,
        }
    }

    /// The rate relative to that of the best interface with the same feature and body.
    fn ratio(&self, rows: &[Row]) -> Option<f64> {
        let alike = rows
            .iter()
            .filter(|row| (row.feature, row.body) == (self.feature, self.body));
        let best = alike.map(Row::rate).fold(0.0, f64::max);
        matches!(self.outcome, Outcome::Measured(_)).then(|| self.rate() / best)
    }
}

/// All cells but the ratio.
impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (feature, body, interface) = (
            name_of(&self.feature),
            self.body.to_string(),
            name_of(&self.interface),
        );
        write!(f, "| {feature:15} | {body:13} | {interface:9} | ")?;
        let report = match &self.outcome {
            Outcome::Measured(report) => report,
            Outcome::Failed => return f.write_str("FAILED | | | |"),
            Outcome::Lacking => return f.write_str("lacks the feature | | | |"),
        };
        let (rate, client) = (report.rate(), report.generator_cpu_per_million);
        let megabytes = rate * self.body.bytes as f64 / 1e6;
        let servers = report.server.map_or(0.0, |usage| usage.cpu_per_million);
        write!(
            f,
            "{rate:10.0} | {megabytes:6.1} | {servers:11.1} | {client:10.1} |"
        )
    }
}

pub(super) fn print(rows: &[Row]) -> anyhow::Result<()> {
    print_line(format_args!(
        "| to best | feature         | body          | interface | messages/s |   MB/s | servers, µs | client, µs |\n\
         |--:|---|---|---|--:|--:|--:|--:|"
    ))?;
    let rank = |row: &Row| match row.outcome {
        Outcome::Lacking => f64::INFINITY,
        _ => row.ratio(rows).unwrap_or(0.0),
    };
    let mut sorted = Vec::from_iter(rows);
    sorted.sort_by(|a, b| rank(a).total_cmp(&rank(b)));
    sorted.into_iter().try_for_each(|row| {
        let ratio = row
            .ratio(rows)
            .map_or(String::new(), |ratio| format!("{ratio:.3}"));
        print_line(format_args!("| {ratio:>7} {row}"))
    })
}
