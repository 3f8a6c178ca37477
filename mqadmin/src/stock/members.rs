//! The commands that show the members of consumer and producer groups, and the running info that consumers report about
//! themselves.

use std::collections::BTreeMap;

use clap::Args;
use minimq_client::Error;
use minimq_ops::connection::context::Context;
use minimq_ops::failure::Failure;
use minimq_ops::output::columns::{Cell, plain_cell};
use minimq_ops::output::report::{Colour, Report};
use minimq_ops::output::text;
use minimq_ops::queries::body_text::json_of;
use minimq_ops::queries::members::all_connections;
use minimq_protocol::body::{Connection, ConsumerConnection, ConsumerRunningInfo};
use minimq_protocol::name;
use serde_json::json;

use crate::syntax::command::{CommandSpec, Outcome, Run};
use crate::views::formats::key_lines;

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "consumerConnection",
        about: "List the connected members of a consumer group and its subscriptions",
        example: "consumerConnection -g billing",
        confirmation: None,
        run: &Run::of(connections),
    },
    CommandSpec {
        name: "producerConnection",
        about: "List the connected members of a producer group",
        example: "producerConnection -g shop -t Orders",
        confirmation: None,
        run: &Run::of(producer_connections),
    },
    CommandSpec {
        name: "producer",
        about: "List all producers that are connected to a broker",
        example: "producer -b 127.0.0.1:10911",
        confirmation: None,
        run: &Run::of(producers),
    },
    CommandSpec {
        name: "consumerStatus",
        about: "Ask a group's consumers for their state, and report inconsistencies",
        example: "consumerStatus -g billing -i 127.0.0.1@4711",
        confirmation: None,
        run: &Run::of(status),
    },
];

#[derive(Args)]
struct ConsumerConnectionArgs {
    /// The consumer group
    #[arg(short, long = "consumerGroup")]
    group: String,
    /// The broker to ask, host:port
    #[arg(short, long = "brokerAddr")]
    broker: Option<String>,
}

#[derive(Args)]
struct ProducerConnectionArgs {
    /// The producer group
    #[arg(short, long = "producerGroup")]
    group: String,
    /// A topic that the group sends to
    #[arg(short, long)]
    topic: String,
}

#[derive(Args)]
struct ProducerArgs {
    /// The broker, host:port
    #[arg(short, long)]
    broker: String,
}

#[derive(Args)]
struct ConsumerStatusArgs {
    /// The consumer group
    #[arg(short, long = "consumerGroup")]
    group: String,
    /// Only this member
    #[arg(short = 'i', long = "clientId")]
    client_id: Option<String>,
    /// The broker to ask for the members
    #[arg(short, long = "brokerAddr", conflicts_with = "client_id")]
    broker: Option<String>,
    /// Also shows each member's thread stacks
    #[arg(short = 's', long)]
    jstack: bool,
}

fn language(connection: &Connection) -> String {
    connection.language.clone().unwrap_or_default()
}

async fn connections_of(
    cx: &Context,
    broker: Option<&str>,
    group: &str,
) -> Result<ConsumerConnection, Failure> {
    // The group's brokers are those of its retry topic, so an unreached set of that topic may hide members.
    if broker.is_none() {
        cx.record_unreached_sets_of_topic(&name::retry_topic(group))
            .await?;
    }
    all_connections(cx, group, broker).await
}

async fn connections(cx: &Context, args: &ConsumerConnectionArgs) -> Outcome {
    let found = connections_of(cx, args.broker.as_deref(), &args.group).await?;
    let members = found.connection_set.iter();
    let members: Vec<_> = members
        .map(|connection| (connection, found.client_versions.of(connection)))
        .collect();
    let or_empty = |value: Option<String>| value.unwrap_or_default();
    Ok(Report::new(json_of(&found))
        .text_columns(
            &members,
            &[
                ("#ClientId", |(connection, _)| {
                    plain_cell(&*connection.client_id)
                }),
                ("#ClientAddr", |(connection, _)| {
                    plain_cell(&*connection.client_addr)
                }),
                ("#Language", |(connection, _)| {
                    plain_cell(language(connection))
                }),
                ("#Version", |(_, version)| plain_cell(&**version)),
            ],
        )
        .line("")
        .line("Below is subscription:")
        .text_columns(
            found.subscription_table.values(),
            &[
                ("#Topic", |s| plain_cell(&*s.topic)),
                ("#SubExpression", |s| plain_cell(&*s.sub_string)),
            ],
        )
        .line("")
        .line(format!(
            "ConsumeType: {}",
            or_empty(found.consume_type.map(|t| t.to_string()))
        ))
        .line(format!(
            "MessageModel: {}",
            or_empty(found.message_model.map(|m| m.to_string()))
        ))
        .line(format!(
            "ConsumeFromWhere: {}",
            or_empty(found.consume_from_where.map(|w| w.to_string()))
        )))
}

async fn producer_connections(cx: &Context, args: &ProducerConnectionArgs) -> Outcome {
    let (group, topic) = (&args.group, &args.topic);
    let found = cx.admin.producer_connections(group, topic).await?;
    let lines = found
        .connection_set
        .iter()
        .enumerate()
        .map(|(index, connection)| {
            format!(
                "{:04}  {:<32}  {:<22}  {:<8}  {}",
                index + 1,
                connection.client_id,
                connection.client_addr,
                language(connection),
                found.client_versions.of(connection)
            )
        });
    Ok(Report::new(json_of(&found)).lines(lines))
}

async fn producers(cx: &Context, args: &ProducerArgs) -> Outcome {
    let addr = cx.broker_addr(&args.broker).await?;
    let found = cx.admin.producers(&addr).await?;
    let mut lines = Vec::new();
    if found.data.is_empty() {
        lines.push(format!("no producer is connected to {addr}"));
    }
    for (group, members) in &found.data {
        if members.is_empty() {
            lines.push(format!("producer group ({group}) instances are empty"));
        }
        lines.extend(members.iter().map(|m| {
            format!(
                "producer group ({group}) instance : clientId={},remoteIP={}, language={}, version={}, \
                 lastUpdateTimestamp={}",
                m.client_id,
                m.remote_ip,
                m.language.as_deref().unwrap_or_default(),
                m.version,
                m.last_update_timestamp
            )
        }));
    }
    Ok(Report::new(json_of(&found)).lines(lines))
}

/// A queue counts as blocked if its consumer takes this long to process a fetched message, or to get the queue's lock.
const BLOCKED_MS: i64 = 60_000;

async fn status(cx: &Context, args: &ConsumerStatusArgs) -> Outcome {
    let group = &args.group;
    let ids = match args.client_id.as_deref() {
        Some(id) => vec![id.to_owned()],
        None => {
            let members = connections_of(cx, args.broker.as_deref(), group).await?;
            let members = members.connection_set.iter();
            members.map(|member| member.client_id.clone()).collect()
        }
    };
    let answers = cx
        .map_concurrently(&ids, |id| cx.admin.running_info(group, id, args.jstack))
        .await;
    let mut report = Report::default();
    let mut infos: BTreeMap<&str, ConsumerRunningInfo> = BTreeMap::new();
    let mut last_error: Option<Error> = None;
    for (id, answer) in ids.iter().zip(answers) {
        match answer {
            Ok(info) => {
                infos.insert(id, info);
            }
            Err(error) => {
                report = report.with_failure(format!("{id}: {error}"));
                last_error = Some(error);
            }
        }
    }
    if let (true, Some(error)) = (infos.is_empty(), last_error) {
        return Err(error.into());
    }
    let problems = find_problems(&infos);
    let clients: Vec<_> = infos
        .iter()
        .map(|(id, info)| json!({ "clientId": id, "info": json_of(info) }))
        .collect();
    report = report.with_json(json!({ "group": group, "clients": clients, "problems": problems }));
    if args.client_id.is_none() {
        report = report
            .text_columns(
                infos.iter().enumerate(),
                &[
                    ("#Index", |(index, _)| plain_cell(index + 1)),
                    ("#ClientId", |(_, (id, _))| plain_cell(**id)),
                    ("#Version", |(_, (_, info))| {
                        let version = info.properties.get(ConsumerRunningInfo::CLIENT_VERSION);
                        plain_cell(version.map(String::as_str))
                    }),
                ],
            )
            .line("");
        if problems.is_empty() {
            report = report
                .coloured_line(
                    Colour::Green,
                    "Same subscription in the same group of consumer",
                )
                .coloured_line(Colour::Green, "Rebalance OK");
        }
    }
    for problem in problems {
        report = report.coloured_line(Colour::Yellow, problem);
    }
    for (id, info) in infos {
        report = add_running_info(report.line("").line(format!("#Consumer {id}")), info);
    }
    Ok(report)
}

fn find_problems(infos: &BTreeMap<&str, ConsumerRunningInfo>) -> Vec<String> {
    let mut problems = Vec::new();
    let subscriptions = |info: &ConsumerRunningInfo| -> BTreeMap<String, String> {
        let all = info.subscription_set.iter();
        all.map(|s| (s.topic.clone(), s.sub_string.clone()))
            .collect()
    };
    let mut member_subscriptions = infos.values().map(subscriptions);
    if let Some(first) = member_subscriptions.next()
        && member_subscriptions.any(|other| other != first)
    {
        problems.push("WARN: Different subscription in the same group of consumer!!!".to_owned());
    }
    let mut owners: BTreeMap<_, Vec<&str>> = BTreeMap::new();
    let now = text::now_ms();
    for (id, info) in infos {
        let is_clustering = info
            .properties
            .get("messageModel")
            .is_none_or(|model| model != "BROADCASTING");
        let ordered = info
            .properties
            .get(ConsumerRunningInfo::CONSUME_ORDERLY)
            .is_some_and(|value| value == "true");
        for (queue, state) in &info.mq_table {
            if is_clustering && !state.dropped {
                owners.entry(queue).or_default().push(id);
            }
            let ms_since_consume = now - state.last_consume_timestamp;
            if state.cached_msg_count > 0 && ms_since_consume > BLOCKED_MS {
                problems.push(format!(
                    "{id} {queue} can't consume for a while, maybe blocked, {ms_since_consume}ms"
                ));
            }
            let ms_since_lock = now - state.last_lock_timestamp;
            if ordered && !state.locked && ms_since_lock > BLOCKED_MS {
                problems.push(format!(
                    "{id} {queue} can't lock for a while, {ms_since_lock}ms"
                ));
            }
            if ordered && state.try_unlock_times > 0 {
                problems.push(format!(
                    "{id} {queue} unlock {} times, still failed",
                    state.try_unlock_times
                ));
            }
        }
    }
    for (queue, ids) in owners {
        if ids.len() > 1 {
            problems.push(format!(
                "Rebalance Failed: {queue} is consumed by {}",
                ids.join(" and ")
            ));
        }
    }
    problems
}

fn two_decimals(value: f64) -> Cell {
    plain_cell(format!("{value:.2}"))
}

fn add_running_info(report: Report, info: ConsumerRunningInfo) -> Report {
    let report = report
        .line("#Consumer Properties#")
        .lines(key_lines(&info.properties));
    let mut report = report
        .line("#Consumer Subscription#")
        .text_columns(
            &info.subscription_set,
            &[
                ("#Topic", |s| plain_cell(&*s.topic)),
                ("#ClassFilter", |s| plain_cell(s.class_filter_mode)),
                ("#SubExpression", |s| plain_cell(&*s.sub_string)),
            ],
        )
        .line("#Consumer Offset#")
        .text_columns(
            &info.mq_table,
            &[
                ("#Topic", |(queue, _)| plain_cell(&*queue.topic)),
                ("#Broker Name", |(queue, _)| plain_cell(&*queue.broker_name)),
                ("#QID", |(queue, _)| plain_cell(queue.queue_id)),
                ("#Consumer Offset", |(_, state)| {
                    plain_cell(state.commit_offset)
                }),
            ],
        )
        .line("#Consumer MQ Detail#")
        .text_columns(
            &info.mq_table,
            &[
                ("#Topic", |(queue, _)| plain_cell(&*queue.topic)),
                ("#Broker Name", |(queue, _)| plain_cell(&*queue.broker_name)),
                ("#QID", |(queue, _)| plain_cell(queue.queue_id)),
                ("#Offset", |(_, state)| plain_cell(state.commit_offset)),
                ("#Cached", |(_, state)| plain_cell(state.cached_msg_count)),
                ("#Locked", |(_, state)| plain_cell(state.locked)),
                ("#Last Pull", |(_, state)| {
                    plain_cell(text::time(state.last_pull_timestamp))
                }),
                ("#Last Consume", |(_, state)| {
                    plain_cell(text::time(state.last_consume_timestamp))
                }),
            ],
        )
        .line("#Consumer RT&TPS#")
        .text_columns(
            &info.status_table,
            &[
                ("#Topic", |(topic, _)| plain_cell(&***topic)),
                ("#Pull RT", |(_, stats)| two_decimals(stats.pull_rt)),
                ("#Pull TPS", |(_, stats)| two_decimals(stats.pull_tps)),
                ("#Consume RT", |(_, stats)| two_decimals(stats.consume_rt)),
                ("#ConsumeOK TPS", |(_, stats)| {
                    two_decimals(stats.consume_ok_tps)
                }),
                ("#ConsumeFailed TPS", |(_, stats)| {
                    two_decimals(stats.consume_failed_tps)
                }),
                ("#ConsumeFailedMsgsInHour", |(_, stats)| {
                    plain_cell(stats.consume_failed_msgs)
                }),
            ],
        );
    if let Some(stacks) = info.jstack {
        report = report.line("#Consumer jstack#").paragraph(&stacks);
    }
    report
}
