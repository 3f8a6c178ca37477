//! Sorts topics and groups by size, rate or lag, and collects these figures of topics.

use std::time::Duration;

use crate::columns::{same, shown};
use crate::command::Outcome;
use crate::context::Context;
use crate::queries::ranking::{Order, topics};
use crate::reach::Needs;
use crate::report::Report;
use crate::text;

/// `topicList --sort`.
pub(crate) async fn list_topics(cx: &Context, names: &[String], order: Order) -> Outcome {
    cx.expect_all_sets(Needs::AnyMember).await?;
    // Each request has its own time limit.
    let (list, missing) = topics(cx, names, order, Duration::from_secs(3600)).await;
    let report = Report::default().columns(
        &list,
        &[
            ("#Topic", "topic", |one| same(one.topic)),
            ("#Queues", "queues", |one| {
                same(one.total.as_ref().map(|total| total.queues))
            }),
            ("#Messages", "messages", |one| {
                same(one.total.as_ref().map(|total| total.messages))
            }),
            ("#InTPS", "inTps", |one| {
                shown(one.rate, format!("{:.2}", one.rate))
            }),
            ("#Lag", "lag", |one| same(one.lag)),
            ("#Last Updated", "lastUpdated", |one| {
                let last = one.total.as_ref().map_or(0, |total| total.last_ms);
                shown(last, text::time(last))
            }),
        ],
    );
    Ok(report.missing(missing))
}
