//! `haStatus` asks brokers how far slaves lag behind their masters. `getSyncStateSet` asks the leader of the name
//! servers for the master and the in-sync replicas of each broker set.

use std::time::Duration;

use clap::Args;
use minimq_ops::connection::context::Context;
use minimq_ops::connection::target::Target;
use minimq_ops::failure::Failure;
use minimq_ops::options::values::{rounds, seconds};
use minimq_ops::output::columns::plain_cell;
use minimq_ops::output::report::{Colour, Report};
use minimq_ops::output::text;
use minimq_ops::queries::answers::is_unsupported_request;
use minimq_ops::queries::replication::leader;
use minimq_ops::wording;
use minimq_protocol::body::{HaClientRuntimeInfo, HaRuntimeInfo, ReplicaIdentity, ReplicasInfo};
use serde_json::{Map, Value};

use super::replica_tables::{self, time_left};
use crate::syntax::command::{CommandSpec, Outcome, Run};
use crate::views::formats::parse_json_or_null;
use crate::views::repeat::repeat;

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "haStatus",
        about: "Show how far slaves are behind their masters",
        example: "haStatus -b broker-a",
        confirmation: None,
        run: &Run::of(async |cx, args: &HaStatusArgs| {
            repeat(cx, args.interval, args.times, || ha_status(cx, args)).await
        }),
    },
    CommandSpec {
        name: "getSyncStateSet",
        about: "Show the masters and in-sync sets that the name servers have agreed on",
        example: "getSyncStateSet -b broker-a",
        confirmation: None,
        run: &Run::of(async |cx, args: &GetSyncStateSetArgs| {
            repeat(cx, args.interval, args.times, || sync_state_sets(cx, args)).await
        }),
    },
];

#[derive(Args)]
#[command(mut_arg("broker", |arg| arg.help(Target::BROKER_OR_ALL)))]
#[command(mut_arg("cluster", |arg| arg.help("All masters and slaves of this cluster")))]
struct HaStatusArgs {
    #[command(flatten)]
    target: Target,
    /// Repeats at this interval, such as 2s
    #[arg(short, long, value_parser = seconds)]
    interval: Option<Duration>,
    /// With --interval: stops after this many rounds
    #[arg(long, value_parser = rounds)]
    times: Option<u64>,
}

#[derive(Args)]
struct GetSyncStateSetArgs {
    /// The name servers that elect masters; by default those of -n
    #[arg(short = 'a', long = "controllerAddress")]
    controllers: Option<String>,
    /// The broker's name; all brokers without -b or -c
    #[arg(short, long = "brokerName")]
    broker: Option<String>,
    /// All brokers of this cluster
    #[arg(short, long = "clusterName", conflicts_with = "broker")]
    cluster: Option<String>,
    /// Repeats at this interval, such as 2s
    #[arg(short, long, value_parser = seconds)]
    interval: Option<Duration>,
    /// With --interval: stops after this many rounds
    #[arg(long, value_parser = rounds)]
    times: Option<u64>,
}

async fn sync_state_sets(cx: &Context, args: &GetSyncStateSetArgs) -> Outcome {
    let brokers: Vec<String> = match (args.broker.as_deref(), args.cluster.as_deref()) {
        (Some(broker), _) => vec![broker.to_owned()],
        (None, Some(cluster)) => {
            let members = cx.members(Some(cluster)).await?;
            members
                .into_iter()
                .map(|member| member.broker_name)
                .collect()
        }
        // An empty list asks for all sets.
        (None, None) => Vec::new(),
    };
    let leader = leader(cx, args.controllers.as_deref()).await?;
    let answer = cx.admin.in_sync_sets(&leader, &brokers).await?;
    let sets = &answer.replicas_info_table;
    if let (Some(broker), true) = (args.broker.as_deref(), sets.is_empty()) {
        return Err(Failure::NotFound(format!(
            "no broker named {broker} has reported to the name servers"
        )));
    }
    let report = match sets.is_empty() {
        true => Report::default().line("No broker has reported to the name servers."),
        false if wording::is_plain() => replica_tables::elections(sets.values()),
        false => sets.iter().fold(Report::default(), |report, (name, set)| {
            add_sync_state_set(report, name, set)
        }),
    };
    let json = parse_json_or_null(&answer.to_wire());
    Ok(report.with_json(json.get("replicasInfoTable").cloned().unwrap_or_default()))
}

/// Uses the format of Apache RocketMQ's mqadmin.
fn add_sync_state_set(report: Report, name: &str, set: &ReplicasInfo) -> Report {
    let or_none = |value: Option<String>| value.unwrap_or_else(|| "none".to_owned());
    let replica_text = |identity: &ReplicaIdentity| {
        format!(
            "ReplicaIdentity{{brokerName='{}', brokerId={}, brokerAddress='{}', alive={}}}",
            identity.broker_name, identity.broker_id, identity.broker_address, identity.alive
        )
    };
    let replica_lines = |label: &'static str, replicas: &[ReplicaIdentity]| -> Vec<String> {
        let lines = replicas.iter().map(replica_text);
        lines
            .flat_map(|line| [String::new(), format!("{label}:\t{line}")])
            .collect()
    };
    report
        .line("")
        .line(format!("#brokerName\t{name}"))
        .line(format!(
            "#MasterBrokerId\t{}",
            or_none(set.master_broker_id.map(|id| id.to_string()))
        ))
        .line(format!(
            "#MasterAddr\t{}",
            or_none(set.master_address.clone())
        ))
        .line(format!("#MasterEpoch\t{}", set.master_epoch))
        .line(format!("#SyncStateSetEpoch\t{}", set.sync_state_set_epoch))
        .line(format!("#SyncStateSetNums\t{}", set.in_sync_replicas.len()))
        .lines(replica_lines("InSyncReplica", &set.in_sync_replicas))
        .lines(replica_lines("NotInSyncReplica", &set.not_in_sync_replicas))
}

async fn ha_status(cx: &Context, args: &HaStatusArgs) -> Outcome {
    let brokers = match args.target.broker.as_deref() {
        Some(broker) => vec![cx.broker_addr(broker).await?],
        None => {
            let members = cx.members(args.target.cluster.as_deref()).await?;
            members.into_iter().map(|member| member.addr).collect()
        }
    };
    let answers = cx
        .map_concurrently(&brokers, |addr| cx.admin.replication(addr))
        .await;
    let (mut json, mut states, mut failures) = (Map::new(), Vec::new(), Vec::new());
    for (addr, answer) in brokers.iter().zip(answers) {
        match answer {
            Ok(info) => {
                json.insert(addr.clone(), parse_json_or_null(&info.to_wire()));
                states.push((addr.as_str(), info));
            }
            Err(error) if is_unsupported_request(&error) => failures.push(format!(
                "{addr} does not report its replication state: it is not a broker, or it runs RocketMQ 4.x; `mqadmin \
                 cluster describe` compares the logs of such brokers"
            )),
            Err(error) => failures.push(cx.reach.describe(addr, &error.into())),
        }
    }
    let report = if wording::is_plain() {
        replica_tables::replicas(&states)
    } else {
        rocketmq_style_report(&states)
    };
    Ok(report
        .with_json(Value::Object(json))
        .with_failures(failures))
}

fn rocketmq_style_report(brokers: &[(&str, HaRuntimeInfo)]) -> Report {
    let mut report = Report::default();
    for (addr, info) in brokers {
        report = if info.master {
            add_master(report, addr, info)
        } else {
            add_slave(report, addr, &info.ha_client_runtime_info)
        };
        if let Some(problem) = &info.trouble {
            report = report.coloured_line(Colour::Red, format!("#Trouble\t{problem}"));
        }
    }
    report
}

fn add_master(report: Report, addr: &str, info: &HaRuntimeInfo) -> Report {
    let slaves = &info.ha_connection_info;
    let report = report
        .line("")
        .line(format!("#MasterAddr\t{addr}"))
        .line(format!(
            "#MasterCommitLogMaxOffset\t{}",
            info.master_commit_log_max_offset
        ))
        .line(format!("#SlaveNum\t{}", slaves.len()))
        .line(format!("#InSyncSlaveNum\t{}", info.in_sync_slave_nums));
    report.text_columns(
        slaves,
        &[
            ("#SlaveAddr", |connection| plain_cell(&*connection.addr)),
            ("#SlaveAckOffset", |connection| {
                plain_cell(connection.slave_ack_offset)
            }),
            ("#Diff", |connection| plain_cell(connection.diff)),
            ("#TransferSpeed(KB/s)", |connection| {
                plain_cell(kilobytes(connection.transferred_byte_in_second))
            }),
            ("#Status", |connection| {
                plain_cell(if connection.in_sync {
                    "OK"
                } else {
                    "Fall Behind"
                })
                .colour_row_if(!connection.in_sync, Colour::Yellow)
            }),
            ("#TransferFromWhere", |connection| {
                plain_cell(connection.transfer_from_where)
            }),
            ("#TimeLeft", |connection| {
                plain_cell(time_left(
                    connection.diff,
                    connection.transferred_byte_in_second,
                ))
            }),
        ],
    )
}

fn add_slave(report: Report, addr: &str, state: &HaClientRuntimeInfo) -> Report {
    // `master_flush_offset` is the end of the master's log.
    let lag_bytes = (state.master_flush_offset - state.max_offset).max(0);
    let mut report = report
        .line("")
        .line(format!("#SlaveAddr\t{addr}"))
        .line(format!(
            "#MasterAddr\t{}",
            state.master_addr.as_deref().unwrap_or("unknown")
        ))
        .line(format!("#CommitLogMaxOffset\t{}", state.max_offset))
        .line(format!(
            "#TransferSpeed(KB/s)\t{}",
            kilobytes(state.transferred_byte_in_second)
        ))
        .line(format!(
            "#LastReadTime\t{}",
            text::time_or_na(state.last_read_timestamp)
        ))
        .line(format!(
            "#LastWriteTime\t{}",
            text::time_or_na(state.last_write_timestamp)
        ))
        .line(format!("#MasterFlushOffset\t{}", state.master_flush_offset))
        .line(format!("#Diff\t{lag_bytes}"));
    let left = time_left(lag_bytes, state.transferred_byte_in_second);
    if !left.is_empty() {
        report = report.line(format!("#TimeLeft\t{left}"));
    }
    report
}

fn kilobytes(bytes: i64) -> String {
    format!("{:.2}", bytes as f64 / 1024.0)
}
