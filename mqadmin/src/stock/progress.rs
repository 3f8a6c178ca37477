//! `mqadmin consumerProgress`: the offsets and lag of one consumer group by queue, or the total lag of all groups.

use std::collections::BTreeMap;

use clap::ArgAction::Set;
use clap::Args;
use minimq_client::Error;
use minimq_ops::connection::context::Context;
use minimq_ops::connection::reachability::Needs;
use minimq_ops::connection::target::SetFilter;
use minimq_ops::failure::Failure;
use minimq_ops::options::values::refuse_without;
use minimq_ops::output::columns::{Column, formatted_cell, json_rows, plain_cell};
use minimq_ops::output::report::Report;
use minimq_ops::output::text;
use minimq_ops::queries::losses;
use minimq_ops::queries::progress::{GroupProgress, all_groups, group_stats, owners, recipients};
use minimq_ops::queries::ranking::Order;
use minimq_ops::wording;
use minimq_protocol::body::{ConsumeStats, MessageQueue, OffsetWrapper, ReceivedQueue, Recipient};
use minimq_protocol::name;
use serde_json::json;

use super::consume_mode;
use crate::syntax::command::{CommandSpec, Outcome, Run};
use crate::views::lag_columns::lag_details;

pub(crate) const COMMANDS: &[CommandSpec] = &[CommandSpec {
    name: "consumerProgress",
    about: "Show the lag of all consumer groups, or of one group queue by queue",
    example: "consumerProgress -g billing",
    confirmation: None,
    run: &Run::of(progress),
}];

#[derive(Args, Default)]
pub(crate) struct ConsumerProgressArgs {
    /// Shows only this group, queue by queue
    #[arg(short, long = "groupName")]
    group: Option<String>,
    /// Shows which client consumes each queue
    #[arg(short, long = "showClientIP", default_value = "false", action = Set)]
    show_client_ip: bool,
    /// Sorts all groups by name, size (members), rate or lag
    #[arg(long)]
    sort: Option<Order>,
    /// With -g: only this topic
    #[arg(short, long = "topicName")]
    topic: Option<String>,
    /// With -g: only this cluster's queues
    #[arg(short, long)]
    cluster: Option<String>,
}

impl ConsumerProgressArgs {
    pub(crate) fn of_group(group: &str, cluster: Option<&str>) -> Self {
        Self {
            group: Some(group.to_owned()),
            cluster: cluster.map(str::to_owned),
            ..Self::default()
        }
    }
}

pub(crate) async fn progress(cx: &Context, args: &ConsumerProgressArgs) -> Outcome {
    let Some(group) = args.group.as_deref() else {
        refuse_without(args.show_client_ip, "--showClientIP", "--groupName")?;
        refuse_without(args.topic.is_some(), "--topicName", "--groupName")?;
        refuse_without(args.cluster.is_some(), "--cluster", "--groupName")?;
        return progress_of_all(cx, args).await;
    };
    if args.sort.is_some() {
        return Err(Failure::Usage(
            "--sort sorts the list of all groups: leave out -g".to_owned(),
        ));
    }
    progress_of_group(cx, args, group).await
}

async fn progress_of_group(cx: &Context, args: &ConsumerProgressArgs, group: &str) -> Outcome {
    // The group's brokers are those of its retry topic.
    cx.record_unreached_sets_of_topic(&name::retry_topic(group))
        .await?;
    let sets = SetFilter::of_cluster(cx, args.cluster.as_deref()).await?;
    let topic = args.topic.as_deref();
    if let Some(topic) = topic {
        // Called only to fail if the topic does not exist.
        cx.admin.topic_route(topic).await?;
    }
    let is_selected = |queue: &MessageQueue| {
        sets.contains(&queue.broker_name) && topic.is_none_or(|topic| queue.topic == topic)
    };
    let stats = group_stats(cx, group, topic).await;
    // Warn of messages that were removed before the group consumed them. Do so before `stats?`, which fails for a group
    // without offsets.
    for loss in losses::fetch_for_group(cx, group, args.cluster.as_deref()).await {
        if topic.is_none_or(|topic| loss.topic == topic) {
            cx.reach.warn(loss.description);
        }
    }
    let mut stats = stats?;
    stats.offset_table.retain(|queue, _| is_selected(queue));
    let owners = if args.show_client_ip {
        owners(cx, group).await
    } else {
        BTreeMap::new()
    };
    // The queues that the group consumes in receive mode.
    let mut received_queues = match cx.admin.received_queues(group).await {
        Err(Error::GroupNotFound { .. }) => Vec::new(),
        answer => answer?,
    };
    received_queues.retain(|row| is_selected(&row.queue));
    // Hide empty retry queues.
    received_queues.retain(|row| {
        row.waiting + row.in_flight > 0 || !row.queue.topic.starts_with(name::RETRY_PREFIX)
    });
    let queues = queue_progress(&stats, &received_queues, &owners);
    Ok(group_report(
        group,
        &queues,
        &received_queues,
        stats.consume_tps,
        args.show_client_ip,
    ))
}

fn queue_progress<'a>(
    stats: &'a ConsumeStats,
    received_queues: &[ReceivedQueue],
    owners: &'a BTreeMap<MessageQueue, String>,
) -> Vec<QueueProgress<'a>> {
    // A queue in receive mode has no single consumer offset. The broker reports the maximum offset minus the lag in its
    // place, so that RocketMQ's tools compute the right lag. Show the oldest unacknowledged offset instead.
    let oldest_unacked = BTreeMap::from_iter(
        received_queues
            .iter()
            .map(|row| (&row.queue, row.oldest_offset)),
    );
    stats
        .offset_table
        .iter()
        .map(|(queue, offsets)| QueueProgress {
            queue,
            offsets,
            offset: oldest_unacked
                .get(queue)
                .copied()
                .unwrap_or(offsets.consumer_offset),
            lag: offsets.broker_offset - offsets.consumer_offset,
            client: owners.get(queue).map(String::as_str),
        })
        .collect()
}

fn group_report(
    group: &str,
    queues: &[QueueProgress<'_>],
    received_queues: &[ReceivedQueue],
    tps: f64,
    shows_clients: bool,
) -> Report {
    let columns = queue_columns(shows_clients);
    let total: i64 = queues.iter().map(|row| row.lag).sum();
    let mut json = json!({
        "group": group,
        "queues": json_rows(queues, &columns),
        "diffTotal": total,
        "consumeTps": tps,
    });
    let mut report = Report::default().columns(queues, &columns);
    if !received_queues.is_empty() {
        json["received"] = json_rows(received_queues, consume_mode::COLUMNS);
        report = report
            .line("")
            .line(if wording::is_plain() {
                "The group receives single messages:"
            } else {
                "It receives single messages:"
            })
            .columns(received_queues, consume_mode::COLUMNS);
    }
    let recipients = recipients(received_queues);
    if !recipients.is_empty() {
        json["recipients"] = json_rows(&recipients, RECIPIENT_COLUMNS);
        report = report
            .line("")
            .line("These consumers have the messages in flight:")
            .columns(&recipients, RECIPIENT_COLUMNS);
    }
    // With plain wording the caller is always `group describe`, which prints the totals itself.
    if wording::is_plain() {
        return report.with_json(json);
    }
    report
        .with_json(json)
        .line("")
        .line(format!("Consume TPS: {tps:.2}"))
        .line(format!("Diff Total: {total}"))
}

const RECIPIENT_COLUMNS: &[Column<Recipient>] = &[
    ("#Consumer", "name", |row| plain_cell(&*row.name)),
    ("#In Flight", "inFlight", |row| plain_cell(row.in_flight)),
    ("#Since", "since", |row| {
        formatted_cell(row.since_timestamp, text::time_or_na(row.since_timestamp))
    }),
];

struct QueueProgress<'a> {
    queue: &'a MessageQueue,
    offsets: &'a OffsetWrapper,
    /// The consumer offset, or the oldest unacknowledged offset in receive mode.
    offset: i64,
    lag: i64,
    client: Option<&'a str>,
}

fn queue_columns<'a>(shows_clients: bool) -> Vec<Column<QueueProgress<'a>>> {
    let mut columns: Vec<Column<QueueProgress<'a>>> = vec![
        ("#Topic", "topic", |row| plain_cell(&*row.queue.topic)),
        ("#Broker Name", "broker", |row| {
            plain_cell(&*row.queue.broker_name)
        }),
        ("#QID", "queueId", |row| plain_cell(row.queue.queue_id)),
        ("#Broker Offset", "brokerOffset", |row| {
            plain_cell(row.offsets.broker_offset)
        }),
        ("#Consumer Offset", "consumerOffset", |row| {
            plain_cell(row.offset)
        }),
        ("", "client", |row| plain_cell(row.client)),
        ("#Diff", "diff", |row| plain_cell(row.lag)),
        ("#LastTime", "lastTime", |row| {
            let last = row.offsets.last_timestamp;
            formatted_cell(last, text::time_or_na(last))
        }),
    ];
    if shows_clients {
        // The part of the client id before the @ is the address.
        let ip: Column<QueueProgress<'a>> = ("#Client IP", "", |row| {
            plain_cell(
                row.client
                    .map_or("N/A", |id| id.split('@').next().unwrap_or(id)),
            )
        });
        let after_consumer_offset = 5;
        columns.insert(after_consumer_offset, ip);
    }
    columns
}

async fn progress_of_all(cx: &Context, args: &ConsumerProgressArgs) -> Outcome {
    let order = args.sort.unwrap_or(Order::Name);
    cx.record_all_unreached_sets(Needs::Master).await?;
    let (mut groups, failures) = all_groups(cx).await?;
    order.sort(&mut groups, |row| {
        (row.clients.len() as i64, row.tps, row.lag_messages)
    });
    let mut columns: Vec<Column<GroupProgress>> = vec![
        ("#Group", "group", |row| plain_cell(&*row.group)),
        ("#Count", "count", |row| plain_cell(row.clients.len())),
        ("#Version", "version", |row| {
            plain_cell(
                row.newest_client
                    .as_ref()
                    .map_or("OFFLINE", |newest| &newest.version),
            )
        }),
        ("#Type", "type", |row| plain_cell(row.consume_type_label())),
        // The message model only applies to push consumers.
        ("#Model", "model", |row| {
            let model = row.model.filter(|_| row.consume_type_label() == "PUSH");
            plain_cell(model.map(|model| model.to_string()))
        }),
        ("#TPS", "tps", |row| {
            formatted_cell(row.tps, format!("{:.0}", row.tps))
        }),
        ("#Diff Total", "diffTotal", |row| {
            plain_cell(row.lag_messages)
        }),
    ];
    columns.extend(lag_details().map(|(_, key, cell)| ("", key, cell)));
    Ok(Report::default()
        .columns(&groups, &columns)
        .with_failures(failures))
}
