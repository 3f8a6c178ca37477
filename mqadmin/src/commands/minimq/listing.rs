//! `kvList`, `group list` and `aclList`, which list a name server's key-value pairs, consumer groups and ACL accounts.

use std::time::Duration;

use clap::Args;
use minimq_protocol::body::{PlainAccessConfig, SubscriptionGroupConfig};
use minimq_protocol::name::RETRY_PREFIX;
use serde_json::json;

use super::broker_internals::{MastersArgs, flatten_answers};
use crate::commands::shared::lag_columns::lag_details;
use crate::connection::context::Context;
use crate::failure::Failure;
use crate::options::times;
use crate::output::columns::{Cell, Column, formatted_cell, json_rows, plain_cell};
use crate::output::report::{Colour, Report};
use crate::output::text;
use crate::queries::answers::is_unsupported_request;
use crate::queries::body_text::json_of;
use crate::queries::lag::{self, GroupLag, Scope};
use crate::syntax::command::{CommandSpec, Outcome, Run};

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "kvList",
        about: "List the keys and values of a namespace on the name servers",
        example: "kvList -s ORDER_TOPIC_CONFIG",
        confirmation: None,
        run: &Run::of(list_key_values),
    },
    CommandSpec {
        name: "aclList",
        about: "List the accounts of brokers with their permissions, without secrets",
        example: "aclList -b broker-a",
        confirmation: None,
        run: &Run::of(list_accounts),
    },
];

pub(crate) const LIST: CommandSpec = CommandSpec {
    name: "group list",
    about: "List the consumer groups; on a terminal with their members and lag",
    example: "group list -c DefaultCluster",
    confirmation: None,
    run: &Run::of(list_groups),
};

#[derive(Args)]
struct KvListArgs {
    /// The namespace
    #[arg(short = 's', long)]
    namespace: String,
}

#[derive(Args)]
struct GroupListArgs {
    #[command(flatten)]
    masters: MastersArgs,
    /// Lists the settings of all groups, including system groups (the default in a pipe)
    #[arg(long)]
    all: bool,
    /// Lists only the groups without members that have not consumed for this long, such as 7d
    #[arg(long, conflicts_with = "all", value_parser = times::duration)]
    idle: Option<Duration>,
}

async fn list_key_values(cx: &Context, args: &KvListArgs) -> Outcome {
    let table = cx.admin.list_kv(&args.namespace).await?;
    Ok(Report::new(json!(table)).text_columns(
        &table,
        &[
            ("Key", |(key, _)| plain_cell(key.as_str())),
            ("Value", |(_, value)| plain_cell(value.as_str())),
        ],
    ))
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

async fn list_accounts(cx: &Context, args: &MastersArgs) -> Outcome {
    let brokers = args.target.masters_or_all(cx).await?;
    let result = cx
        .fan_out(&brokers, |addr| cx.admin.access_rules(addr))
        .await;
    let (answers, failures) = match result {
        Err(Failure::Client(error)) if is_unsupported_request(&error) => {
            return Err(Failure::Refused(format!(
                "{}: only RocketMQ brokers of 4.6.0 to 4.9.7 give their accounts away; others keep them to their file \
                 (`mqadmin clusterAclConfigVersion` shows where)",
                Failure::from(error).describe()
            )));
        }
        other => other?,
    };
    let (mut rows, mut json) = (Vec::new(), Vec::new());
    for (addr, rules) in answers {
        let white_list = rules.global_white_addrs.unwrap_or_default();
        let accounts = rules.plain_access_configs.into_iter().flatten();
        let broker_rows: Vec<_> = accounts.map(|account| (addr.to_owned(), account)).collect();
        json.push(json!({
            "addr": addr,
            "globalWhiteAddrs": white_list,
            "accounts": json_rows(&broker_rows, ACCOUNT_COLUMNS),
        }));
        rows.extend(broker_rows);
    }
    let report = Report::default().columns(&rows, ACCOUNT_COLUMNS);
    Ok(report.with_json(json.into()).with_failures(failures))
}

/// Each row is the address of a broker and one of its accounts.
const ACCOUNT_COLUMNS: &[Column<(String, PlainAccessConfig)>] = &[
    ("Address", "", |(addr, _)| plain_cell(addr.as_str())),
    ("Account", "accessKey", |(_, account)| {
        plain_cell(account.access_key.clone())
    }),
    ("Admin", "admin", |(_, account)| plain_cell(account.admin)),
    ("White Address", "whiteRemoteAddress", |(_, account)| {
        plain_cell(account.white_remote_address.clone())
    }),
    ("Topics", "defaultTopicPerm", |(_, account)| {
        plain_cell(account.default_topic_perm.clone())
    }),
    ("Groups", "defaultGroupPerm", |(_, account)| {
        plain_cell(account.default_group_perm.clone())
    }),
    ("Topic Perms", "topicPerms", |(_, account)| {
        permissions(account.topic_perms.as_deref())
    }),
    ("Group Perms", "groupPerms", |(_, account)| {
        permissions(account.group_perms.as_deref())
    }),
];

fn permissions(list: Option<&[String]>) -> Cell {
    formatted_cell(list, list.unwrap_or_default().join(","))
}
