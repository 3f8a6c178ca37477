//! `brokerConsumeStats` shows the lag of every group at one broker. `statsAll` shows how fast each topic is written,
//! and how fast each group reads it.

use std::time::Duration;

use clap::ArgAction::Set;
use clap::Args;
use minimq_client::Error;
use minimq_common::acl::is_retry_or_dlq_topic;
use minimq_ops::connection::context::Context;
use minimq_ops::connection::reachability::Needs;
use minimq_ops::options::values::integer;
use minimq_ops::output::columns::{formatted_cell, plain_cell};
use minimq_ops::output::report::Report;
use minimq_ops::output::text;
use minimq_ops::queries::progress::queue_lag;
use minimq_ops::queries::ranking::Order;
use minimq_ops::queries::statistics::{Rate, masters_of, rate};
use serde_json::{Value, json};

use crate::syntax::command::{CommandSpec, Outcome, Run};

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "brokerConsumeStats",
        about: "Show the lag of every group on one broker, queue by queue",
        example: "brokerConsumeStats -b 127.0.0.1:10911 -l 100",
        confirmation: None,
        run: &Run::of(consume_stats),
    },
    CommandSpec {
        name: "statsAll",
        about: "Show how fast each topic is written, and how fast each group reads it",
        example: "statsAll -t Orders",
        confirmation: None,
        run: &Run::of(stats_all),
    },
];

#[derive(Args)]
struct BrokerConsumeStatsArgs {
    /// The broker, name or host:port
    #[arg(short, long = "brokerAddr")]
    broker: String,
    /// Request timeout in milliseconds [default: 50000]
    #[arg(short, long = "timeoutMillis", value_parser = integer::<u64>)]
    timeout_millis: Option<u64>,
    /// Only queues with at least this lag
    #[arg(short, long, default_value = "0", value_parser = integer::<i64>)]
    level: i64,
    /// Ordered topics only
    #[arg(short, long, default_value = "false", action = Set)]
    order: bool,
}

#[derive(Args)]
struct StatsAllArgs {
    /// Only topics with messages in the last day
    #[arg(short, long = "activeTopic")]
    active_topic: bool,
    /// Only this topic
    #[arg(short, long)]
    topic: Option<String>,
    /// Sorts by name, size (messages of the last day), rate or lag
    #[arg(long)]
    sort: Option<Order>,
}

async fn consume_stats(cx: &Context, args: &BrokerConsumeStatsArgs) -> Outcome {
    let addr = cx.broker_addr(&args.broker).await?;
    let timeout_ms = args.timeout_millis.unwrap_or(50_000);
    // The client triples its timeout for this request, so divide by three.
    let admin = cx
        .admin
        .clone()
        .timeout(Duration::from_millis(timeout_ms) / 3);
    let only_ordered_topics = args.order;
    let stats = admin
        .broker_consume_stats(&addr, only_ordered_topics)
        .await?;
    let groups = stats.consume_stats_list.iter().flatten();
    let queues = groups.flat_map(|(group, tables)| {
        let tables = tables.iter().flat_map(|table| &table.offset_table);
        tables.map(move |(queue, offsets)| (group, queue, offsets))
    });
    // Skip queues that were never consumed, which have no last timestamp.
    let queues: Vec<_> = queues
        .filter(|(_, _, offsets)| queue_lag(offsets) >= args.level && offsets.last_timestamp > 0)
        .collect();
    Ok(Report::default()
        .columns(
            &queues,
            &[
                ("#Topic", "topic", |(_, queue, _)| plain_cell(&*queue.topic)),
                ("#Group", "group", |(group, ..)| plain_cell(&***group)),
                ("#Broker Name", "broker", |(_, queue, _)| {
                    plain_cell(&*queue.broker_name)
                }),
                ("#QID", "queueId", |(_, queue, _)| {
                    plain_cell(queue.queue_id)
                }),
                ("#Broker Offset", "brokerOffset", |(.., offsets)| {
                    plain_cell(offsets.broker_offset)
                }),
                ("#Consumer Offset", "consumerOffset", |(.., offsets)| {
                    plain_cell(offsets.consumer_offset)
                }),
                ("#Diff", "diff", |(.., offsets)| {
                    plain_cell(queue_lag(offsets))
                }),
                ("#LastTime", "lastTime", |(.., offsets)| {
                    formatted_cell(offsets.last_timestamp, text::time(offsets.last_timestamp))
                }),
            ],
        )
        .wrap_json(|queues| json!({ "queues": queues, "diffTotal": stats.total_diff }))
        .line("")
        .line(format!("Diff Total: {}", stats.total_diff)))
}

struct GroupTopicStats {
    group: String,
    /// The group's lag in messages. `None` if it could not be read.
    lag: Option<i64>,
    outgoing: Rate,
}

/// The topic's incoming message rate, and the statistics of each group that consumes it.
async fn stats_of_topic(cx: &Context, topic: &str) -> Result<(Rate, Vec<GroupTopicStats>), Error> {
    let masters = masters_of(cx, topic).await?;
    let incoming = rate(cx, &masters, "TOPIC_PUT_NUMS", topic).await;
    let mut groups = Vec::new();
    let mut names = cx.admin.groups_of_topic(topic).await?;
    names.sort();
    for group in names {
        let key = format!("{topic}@{group}");
        let outgoing = rate(cx, &masters, "GROUP_GET_NUMS", &key).await;
        let stats = cx.admin.consume_stats(&group, Some(topic)).await.ok();
        let lag = stats.map(|stats| {
            let offsets = stats.offset_table.values();
            offsets.map(queue_lag).sum()
        });
        groups.push(GroupTopicStats {
            group,
            lag,
            outgoing,
        });
    }
    Ok((incoming, groups))
}

async fn stats_all(cx: &Context, args: &StatsAllArgs) -> Outcome {
    let order = args.sort.unwrap_or(Order::Name);
    let topics = match args.topic.as_deref() {
        Some(topic) => {
            // Called only to fail if the topic does not exist.
            cx.admin.topic_route(topic).await?;
            vec![topic.to_owned()]
        }
        None => {
            let mut topics = cx.admin.topics().await?;
            topics.retain(|topic| !is_retry_or_dlq_topic(topic));
            topics.sort();
            topics
        }
    };
    cx.record_all_unreached_sets(Needs::Master).await?;
    let answers = cx
        .map_concurrently(&topics, |topic| stats_of_topic(cx, topic))
        .await;
    // There is one row for each topic and group. A topic without groups gets one row with `None`.
    let (mut rows, mut failures) = (Vec::new(), Vec::new());
    for (topic, answer) in topics.iter().zip(answers) {
        let (incoming, groups) = match answer {
            Ok(found) => found,
            // The list of topics includes names of clusters, which have no route.
            Err(Error::TopicNotFound { .. }) if args.topic.is_none() => continue,
            Err(error) => {
                failures.push(format!("{topic}: {error}"));
                continue;
            }
        };
        let consumed_last_day: i64 = groups
            .iter()
            .map(|group_stats| group_stats.outgoing.last_day_count)
            .sum();
        if args.active_topic && incoming.last_day_count + consumed_last_day == 0 {
            continue;
        }
        if groups.is_empty() {
            rows.push((topic, incoming, None));
        }
        rows.extend(
            groups
                .into_iter()
                .map(|group_stats| (topic, incoming, Some(group_stats))),
        );
    }
    order.sort(&mut rows, |(_, incoming, group_stats)| {
        let lag = group_stats.as_ref().and_then(|group_stats| group_stats.lag);
        (incoming.last_day_count, incoming.tps, lag.unwrap_or(0))
    });
    let report = Report::default().columns(
        &rows,
        &[
            ("#Topic", "topic", |(topic, ..)| plain_cell(topic.as_str())),
            ("#Consumer Group", "group", |(.., group_stats)| {
                plain_cell(group_stats.as_ref().map(|group_stats| &*group_stats.group))
            }),
            ("#Accumulation", "accumulation", |(.., group_stats)| {
                let lag = group_stats
                    .as_ref()
                    .map_or(Some(0), |group_stats| group_stats.lag);
                formatted_cell(lag, lag.map_or("N/A".to_owned(), |lag| lag.to_string()))
            }),
            ("#InTPS", "inTps", |(_, incoming, _)| {
                formatted_cell(incoming.tps, format!("{:.2}", incoming.tps))
            }),
            ("#OutTPS", "outTps", |(.., group_stats)| match group_stats {
                Some(group_stats) => formatted_cell(
                    group_stats.outgoing.tps,
                    format!("{:.2}", group_stats.outgoing.tps),
                ),
                None => plain_cell(Value::Null),
            }),
            ("#InMsg24Hour", "inDay", |(_, incoming, _)| {
                plain_cell(incoming.last_day_count)
            }),
            (
                "#OutMsg24Hour",
                "outDay",
                |(.., group_stats)| match group_stats {
                    Some(group_stats) => plain_cell(group_stats.outgoing.last_day_count),
                    None => formatted_cell(Value::Null, "NO_CONSUMER"),
                },
            ),
        ],
    );
    Ok(report.with_failures(failures))
}
