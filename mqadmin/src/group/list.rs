//! `mqadmin group list`.

use std::time::Duration;

use clap::Args;
use minimq_ops::connection::context::Context;
use minimq_ops::options::times;
use minimq_ops::output::columns::{Column, formatted_cell, plain_cell};
use minimq_ops::output::report::{Colour, Report};
use minimq_ops::output::text;
use minimq_ops::queries::body_text::json_of;
use minimq_ops::queries::lag;
use minimq_ops::queries::lag::{GroupLag, Scope};
use minimq_protocol::body::SubscriptionGroupConfig;
use minimq_protocol::name::RETRY_PREFIX;

use crate::broker::diagnostics::{MastersArgs, flatten_answers};
use crate::syntax::command::{CommandSpec, Outcome, Run};
use crate::views::lag_columns::lag_details;

pub(crate) const LIST: CommandSpec = CommandSpec {
    name: "group list",
    about: "List the consumer groups with their members and lag",
    example: "group list -c DefaultCluster",
    confirmation: None,
    run: &Run::of(list_groups),
};

#[derive(Args)]
struct GroupListArgs {
    #[command(flatten)]
    masters: MastersArgs,
    /// Lists the settings of all groups, including system groups
    #[arg(long)]
    all: bool,
    /// Lists only the groups without members that have not consumed for this long, such as 7d
    #[arg(long, conflicts_with = "all", value_parser = times::duration)]
    idle: Option<Duration>,
}

async fn groups_with_lag(cx: &Context, masters: &[String]) -> Outcome {
    let (groups, failures) = lag::read(cx, masters, Scope::All).await?;
    let mut columns: Vec<Column<GroupLag>> = vec![
        ("Group", "", |group| plain_cell(&*group.group)),
        ("State", "", |group| {
            plain_cell(group.state()).colour_row_if(
                group.is_paused || group.is_late(lag::LATE_AFTER),
                Colour::Yellow,
            )
        }),
        ("Members", "", |group| plain_cell(group.members.len())),
        ("Lag", "", |group| plain_cell(group.total.messages)),
    ];
    columns.extend(lag_details());
    columns.push(("Topics", "", |group| {
        let topics = group
            .topics
            .keys()
            .filter(|topic| !topic.starts_with(RETRY_PREFIX));
        let max_chars = 30;
        plain_cell(text::one_line(
            &Vec::from_iter(topics.map(String::as_str)).join(","),
            max_chars,
        ))
    }));
    Ok(Report::default().with_failures(failures).screen_columns(
        &groups,
        &columns,
        &["Topics", "Members"],
    ))
}

const IDLE_COLUMNS: &[Column<GroupLag>] = &[
    ("Group", "group", |group| plain_cell(&*group.group)),
    ("Idle", "idleSeconds", |group| {
        let time = group.idle_time().unwrap_or_default();
        formatted_cell(time.as_secs(), text::span(time))
    }),
    ("Lag", "lag", |group| plain_cell(group.total.messages)),
];

async fn list_groups(cx: &Context, args: &GroupListArgs) -> Outcome {
    let brokers = args.masters.target.masters_or_all(cx).await?;
    if let Some(min_idle_time) = args.idle {
        let (groups, failures) = lag::idle_groups(cx, &brokers, min_idle_time).await?;
        return Ok(Report::default()
            .columns(&groups, IDLE_COLUMNS)
            .with_failures(failures));
    }
    if cx.writes_for_people() && !args.all {
        return groups_with_lag(cx, &brokers).await;
    }
    let (answers, failures) = cx.fan_out(&brokers, |addr| cx.admin.groups(addr)).await?;
    let groups = flatten_answers(answers, |found| {
        found.subscription_group_table.into_values()
    });
    let report = Report::default().columns(
        &groups,
        &[
            ("Address", "addr", |(addr, _)| plain_cell(*addr)),
            ("", "config", |(_, group)| plain_cell(json_of(group))),
            ("Group", "", |(_, group)| plain_cell(&*group.group_name)),
            ("Enabled", "", |(_, group)| plain_cell(group.consume_enable)),
            ("Broadcast", "", |(_, group)| {
                plain_cell(group.consume_broadcast_enable)
            }),
            ("Retry Queues", "", |(_, group)| {
                plain_cell(group.retry_queue_nums)
            }),
            ("Retries", "", |(_, group)| match group.retry_max_times {
                SubscriptionGroupConfig::UNLIMITED_RETRIES => plain_cell("unlimited"),
                retries => plain_cell(retries),
            }),
            ("Broker Id", "", |(_, group)| plain_cell(group.broker_id)),
        ],
    );
    Ok(report.with_failures(failures))
}
