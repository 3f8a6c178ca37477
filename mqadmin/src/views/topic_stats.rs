//! Tables of topics with their size, rate and lag: `mqadmin topic top`, and the detailed form of `topicList`.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use minimq_ops::connection::context::Context;
use minimq_ops::connection::reachability::Needs;
use minimq_ops::options::values::within;
use minimq_ops::output::columns::{Column, formatted_cell, json_rows, plain_cell};
use minimq_ops::output::report::Report;
use minimq_ops::output::text;
use minimq_ops::queries::disk::{SetForecast, forecasts};
use minimq_ops::queries::ranking::{Order, SIZE_NOTE, TopicSummary, TopicTotal, topics, totals};
use serde_json::json;

use crate::syntax::command::{CommandSpec, Outcome, Run};

pub(crate) const TOP: CommandSpec = CommandSpec {
    name: "topic top",
    about: "Show which topics fill the disk, and how long the free space lasts",
    example: "topic top --max 20",
    confirmation: None,
    run: &Run::of(top),
};

#[derive(Args)]
struct TopArgs {
    /// Number of topics to show, largest first
    #[arg(long, default_value_t = 10, value_parser = within::<usize>(1..=1_000_000))]
    max: usize,
}

/// The ranking includes retry, dead-letter and system topics, since they take disk space too.
async fn top(cx: &Context, args: &TopArgs) -> Outcome {
    cx.record_all_unreached_sets(Needs::AnyMember).await?;
    let names = cx.admin.topics().await?;
    let (totals, set_forecasts) = tokio::join!(totals(cx, &names), forecasts(cx));
    let (totals, failures) = totals?;
    // After a failure the totals are incomplete, so skip this estimate: the missing bytes would count as unlisted.
    let unlisted_bytes = failures
        .is_empty()
        .then(|| unlisted_bytes(&totals, &set_forecasts))
        .flatten();
    let mut rows = Vec::from_iter(
        totals
            .into_iter()
            .filter(|(_, total)| total.rank_by_size() > 0),
    );
    rows.sort_by_key(|(_, total)| Reverse(total.rank_by_size()));
    rows.truncate(args.max);
    let columns: &[Column<(String, TopicTotal)>] = &[
        ("#Topic", "topic", |(topic, _)| plain_cell(topic.as_str())),
        ("#Size", "estimatedBytes", |(_, total)| {
            formatted_cell(total.bytes, total.size_text())
        }),
        ("", "estimatedRemovedBytes", |(_, total)| {
            plain_cell(total.purged_bytes)
        }),
        ("#Messages", "messages", |(_, total)| {
            plain_cell(total.messages)
        }),
        ("#In/s", "inRate", |(_, total)| {
            formatted_cell(total.rate, format!("{:.1}", total.rate))
        }),
    ];
    let disks = Vec::from_iter(set_forecasts.iter().map(|set| {
        let forecast = &set.forecast;
        json!({
            "broker": set.set,
            "logBytes": forecast.log_bytes,
            "roomBytes": forecast.room_bytes,
            "bytesPerSecond": forecast.bytes_per_second,
            "lastsSeconds": forecast.time_until_full().map(|time| time.as_secs()),
        })
    }));
    let note = if rows.iter().all(|(_, total)| total.bytes.is_some()) {
        SIZE_NOTE
    } else {
        "Some brokers report no sizes, so the topics are sorted by their messages."
    };
    let has_removed = rows.iter().any(|(_, total)| total.purged_bytes > 0);
    let removed_note = has_removed.then(|| {
        "Removed messages were purged or have expired, and take space until their log files expire."
            .to_owned()
    });
    let unlisted_note = unlisted_bytes.filter(|bytes| *bytes > 0).map(|bytes| format!(
        "~{} of the log belong to deleted topics, to those that you may not see, or to the brokers themselves. They \
         too stay until their log files expire.",
        text::size(bytes)
    ));
    Ok(Report::new(json!({
        "topics": json_rows(&rows, columns),
        "estimatedUnlistedBytes": unlisted_bytes,
        "disks": disks,
    }))
    .screen_columns(&rows, columns, &["#In/s"])
    .line("")
    .line(note)
    .lines(removed_note)
    .lines(unlisted_note)
    .lines(
        set_forecasts
            .iter()
            .map(|set| format!("{}: {}", set.set, set.forecast.summary_text())),
    )
    .with_failures(failures))
}

/// The bytes in the logs that belong to none of these topics. The topics' sizes are estimates, so a remainder of up to
/// a tenth of their sum counts as 0.
fn unlisted_bytes(totals: &BTreeMap<String, TopicTotal>, sets: &[SetForecast]) -> Option<u64> {
    let listed: u64 = totals.values().filter_map(TopicTotal::bytes_on_disk).sum();
    let log_bytes = sets
        .iter()
        .map(|set| set.forecast.log_bytes)
        .reduce(u64::saturating_add)?;
    let unlisted = log_bytes.saturating_sub(listed);
    Some(if unlisted > listed / 10 { unlisted } else { 0 })
}

/// `topicList` with stats.
pub(crate) async fn list_topics(cx: &Context, names: &[String], order: Order) -> Outcome {
    cx.record_all_unreached_sets(Needs::AnyMember).await?;
    // The limit for the whole query is a generous hour, because each request has its own timeout.
    let (mut list, mut failures) = topics(cx, names, order, Duration::from_secs(3600)).await;
    // A topic can lack stats although all brokers have answered: name servers list all topics, while brokers report
    // only those that the user may see.
    if failures.is_empty() && list.iter().any(|row| row.total.is_none()) {
        if cx.writes_for_people() {
            list.retain(|row| row.total.is_some());
        } else {
            failures.push("some topics have no figures: the account may not see them".to_owned());
        }
    }
    let heading_for_people = |heading| if cx.writes_for_people() { heading } else { "" };
    let columns: &[Column<TopicSummary<'_>>] = &[
        ("#Topic", "topic", |row| plain_cell(row.topic)),
        ("#Queues", "queues", |row| {
            plain_cell(row.total.map(|total| total.queues))
        }),
        ("#Messages", "messages", |row| {
            plain_cell(row.total.map(|total| total.messages))
        }),
        (heading_for_people("#Size"), "estimatedBytes", |row| {
            let total = row.total.unwrap_or_default();
            formatted_cell(total.bytes, total.size_text())
        }),
        ("#InTPS", "inTps", |row| {
            formatted_cell(row.rate(), format!("{:.2}", row.rate()))
        }),
        ("#Lag", "lag", |row| plain_cell(row.lag)),
        // `slowest` is the lag of the group that is furthest behind in time.
        (heading_for_people("#Lag Time"), "lagMillis", |row| {
            formatted_cell(row.slowest.oldest_age_ms(), row.slowest.oldest_age_text())
        }),
        ("#Last Updated", "lastUpdated", |row| {
            let last = row.total.map_or(0, |total| total.last_ms);
            formatted_cell(last, text::time(last))
        }),
    ];
    let report = Report::default().with_failures(failures);
    if cx.writes_for_people() {
        let note = (!list.is_empty()).then(|| format!("{SIZE_NOTE} See also `mqadmin topic top`."));
        return Ok(report
            .screen_columns(&list, columns, &["#Last Updated", "#Queues"])
            .lines(note));
    }
    // This form of the table has no `#Size` column, so sort by the number of messages.
    if order == Order::Size {
        list.sort_by_key(|row| (Reverse(row.total.map(|total| total.messages)), row.topic));
    }
    Ok(report.columns(&list, columns))
}
