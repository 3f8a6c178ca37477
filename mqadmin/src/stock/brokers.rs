//! The commands that list brokers, show their runtime stats, read and change their settings, and switch their write
//! permission.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::ArgAction::Set;
use clap::Args;
use minimq_ops::connection::context::{BrokerAddress, Context};
use minimq_ops::connection::target::Target;
use minimq_ops::failure::Failure;
use minimq_ops::operations::order::warn_if_permission_moves_keys;
use minimq_ops::operations::shorter_time;
use minimq_ops::options::values::{refuse_without, rounds, seconds};
use minimq_ops::output::columns::{Cell, Column, formatted_cell, plain_cell};
use minimq_ops::output::report::{Colour, Report};
use minimq_ops::output::text;
use minimq_ops::queries::brokers::{first_rate, version};
use minimq_ops::queries::cluster::ClusterState;
use minimq_ops::queries::overview::{BrokerState, states_of};
use minimq_ops::queries::parse_properties;
use minimq_ops::queries::topics::RETENTION_KEYS;
use minimq_ops::wording;
use minimq_protocol::body::MASTER_ID;
use minimq_protocol::header::MINIMQ_VERSION;
use serde_json::json;

use crate::syntax::command::{CommandSpec, Outcome, Run};
use crate::views::formats::key_lines;
use crate::views::node_table;
use crate::views::repeat::repeat;

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "clusterList",
        about: "List the brokers of all clusters with their rates and disk use",
        example: "clusterList",
        confirmation: None,
        run: &Run::of(list_clusters),
    },
    CommandSpec {
        name: "brokerStatus",
        about: "Show the runtime statistics of a broker, or of each one in a cluster",
        example: "brokerStatus -b 127.0.0.1:10911",
        confirmation: None,
        run: &Run::of(status),
    },
    CommandSpec {
        name: "getBrokerConfig",
        about: "Show the settings of a broker, or of each one in a cluster",
        example: "getBrokerConfig -b 127.0.0.1:10911",
        confirmation: None,
        run: &Run::of(get_config),
    },
    CommandSpec {
        name: "updateBrokerConfig",
        about: "Change a setting of a running broker, or of a cluster's masters",
        example: "updateBrokerConfig -b 127.0.0.1:10911 -k maxMessageSize -v 1048576",
        confirmation: None,
        run: &Run::of(update_config),
    },
    CommandSpec {
        name: "wipeWritePerm",
        about: "Keep producers away from a broker by making its routes read-only",
        example: "wipeWritePerm -b broker-a",
        confirmation: Some("keeps producers away from the broker"),
        run: &Run::of(async |cx, args: &WritePermArgs| {
            let is_writable = false;
            change_write_permission(cx, args, is_writable).await
        }),
    },
    CommandSpec {
        name: "addWritePerm",
        about: "Let producers use a broker again by making its routes writable",
        example: "addWritePerm -b broker-a",
        confirmation: None,
        run: &Run::of(async |cx, args: &WritePermArgs| {
            let is_writable = true;
            change_write_permission(cx, args, is_writable).await
        }),
    },
];

#[derive(Args)]
struct ClusterListArgs {
    /// Shows yesterday's and today's message totals instead of rates
    #[arg(short, long = "moreStats")]
    more_stats: bool,
    /// Repeats at this interval, such as 2s
    #[arg(short, long, value_parser = seconds)]
    interval: Option<Duration>,
    /// With --interval: stops after this many rounds
    #[arg(long, value_parser = rounds)]
    times: Option<u64>,
    /// Only this cluster's brokers
    #[arg(short, long = "clusterName")]
    cluster: Option<String>,
}

#[derive(Args)]
#[command(mut_arg("cluster", |arg| arg.help("All masters and slaves of this cluster")))]
pub(crate) struct MembersArgs {
    #[command(flatten)]
    pub(crate) target: Target,
}

#[derive(Args)]
pub(crate) struct UpdateBrokerConfigArgs {
    #[command(flatten)]
    pub(crate) target: Target,
    /// The setting's name
    #[arg(short, long)]
    pub(crate) key: String,
    /// Its new value
    #[arg(short, long)]
    pub(crate) value: String,
    /// With -c: changes the slaves too
    #[arg(short = 'a', long = "updateAllBroker", default_value = "false", action = Set)]
    pub(crate) update_all_broker: bool,
}

#[derive(Args)]
struct WritePermArgs {
    /// The broker's name
    #[arg(short, long = "brokerName")]
    broker: String,
}

async fn list_clusters(cx: &Context, args: &ClusterListArgs) -> Outcome {
    repeat(cx, args.interval, args.times, || cluster_table(cx, args)).await
}

/// The rate under `key` in the broker's statistics. The cell's text adds the queue length and waiting time of the
/// thread pool `pool`.
fn rate_cell(broker: &BrokerState, key: &str, pool: &str) -> Cell {
    let rate = broker
        .stats
        .as_ref()
        .map_or(0.0, |table| first_rate(table, key));
    let queue_stat = |what: &str| broker.number(&format!("{pool}ThreadPoolQueue{what}"));
    let (size, wait) = (queue_stat("Size"), queue_stat("HeadWaitTimeMills"));
    formatted_cell(rate, format!("{rate:.2}({size},{wait}ms)"))
}

/// The number of messages stored (`kind` is `Put`) or read (`Get`) between two times. `from` and `to` are suffixes of
/// the broker's statistics keys, as in `msgPutTotalTodayMorning`.
fn total_cell(broker: &BrokerState, kind: &str, from: &str, to: &str) -> Cell {
    let total_at = |when: &str| broker.number(&format!("msg{kind}Total{when}"));
    plain_cell(total_at(to) - total_at(from))
}

pub(crate) fn updated_line(addr: &str) -> String {
    if wording::is_plain() {
        format!("settings changed at {addr}")
    } else {
        format!("update broker config success, {addr}")
    }
}

fn unreachable_line(BrokerState { address, stats, .. }: &BrokerState) -> Option<String> {
    let error = stats.as_ref().err()?;
    Some(format!(
        "broker {} at {}: {error}",
        address.broker_name, address.addr
    ))
}

async fn cluster_table(cx: &Context, args: &ClusterListArgs) -> Outcome {
    // The text of a verb also has the nodes that are down. RocketMQ's tool lists only the registered brokers.
    if wording::is_plain() && cx.writes_for_people() && !args.more_stats {
        let state = ClusterState::read(cx, args.cluster.as_deref()).await?;
        let failures = state
            .nodes()
            .filter_map(|node| unreachable_line(&node.broker));
        return Ok(node_table::text_report(&state).with_failures(failures));
    }
    let addresses = cx.list_brokers(args.cluster.as_deref()).await?;
    let rows = states_of(cx, addresses).await;
    let failures = rows.iter().filter_map(unreachable_line);
    // The text shows either rates or totals. JSON always has both.
    let shows_totals = args.more_stats;
    let rate_heading = |heading: &'static str| if shows_totals { "" } else { heading };
    let total_heading = |heading: &'static str| if shows_totals { heading } else { "" };
    let columns: &[Column<BrokerState>] = &[
        ("#Cluster Name", "cluster", |state| {
            plain_cell(&*state.address.cluster)
        }),
        ("#Broker Name", "broker", |state| {
            plain_cell(&*state.address.broker_name).colour_row_if(state.stats.is_err(), Colour::Red)
        }),
        ("", "reached", |state| plain_cell(state.stats.is_ok())),
        (rate_heading("#BID"), "id", |state| {
            plain_cell(state.address.id)
        }),
        (rate_heading("#Addr"), "addr", |state| {
            plain_cell(&*state.address.addr)
        }),
        (rate_heading("#Version"), "version", |state| {
            let full_version = state.stats.as_ref().map(version).unwrap_or_default();
            formatted_cell(
                state.stat("brokerVersionDesc").unwrap_or_default(),
                full_version,
            )
        }),
        ("", "minimqVersion", |state| {
            plain_cell(state.stat(MINIMQ_VERSION))
        }),
        (rate_heading("#InTPS(LOAD)"), "inTps", |state| {
            rate_cell(state, "putTps", "send")
        }),
        (rate_heading("#OutTPS(LOAD)"), "outTps", |state| {
            rate_cell(state, "getTransferedTps", "pull")
        }),
        (rate_heading("#PCWait(ms)"), "", |state| {
            plain_cell(state.number("pageCacheLockTimeMills"))
        }),
        (rate_heading("#Hour"), "", |state| {
            let hours = match state.number("earliestMessageTimeStamp") {
                ..=0 => 0.0,
                earliest => (text::now_ms() - earliest) as f64 / 3_600_000.0,
            };
            plain_cell(format!("{hours:.2}"))
        }),
        (rate_heading("#SPACE"), "diskRatio", |state| {
            let ratio = state.stat("commitLogDiskRatio");
            let ratio = ratio.and_then(|t| t.parse::<f64>().ok()).unwrap_or(0.0);
            formatted_cell(ratio, format!("{ratio:.4}"))
        }),
        (total_heading("#InTotalYest"), "inYesterday", |state| {
            total_cell(state, "Put", "YesterdayMorning", "TodayMorning")
        }),
        (total_heading("#OutTotalYest"), "outYesterday", |state| {
            total_cell(state, "Get", "YesterdayMorning", "TodayMorning")
        }),
        (total_heading("#InTotalToday"), "inToday", |state| {
            total_cell(state, "Put", "TodayMorning", "TodayNow")
        }),
        (total_heading("#OutTotalToday"), "outToday", |state| {
            total_cell(state, "Get", "TodayMorning", "TodayNow")
        }),
    ];
    Ok(Report::default()
        .columns(&rows, columns)
        .with_failures(failures))
}

async fn status(cx: &Context, args: &MembersArgs) -> Outcome {
    let brokers = args.target.members(cx).await?;
    let (answers, failures) = cx
        .fan_out(&brokers, |addr| cx.admin.broker_runtime(addr))
        .await?;
    let (mut json, mut report) = (serde_json::Map::new(), Report::default());
    let prefix_with_addr = args.target.broker.is_none();
    for (addr, table) in answers {
        report = report.lines(key_lines(&table).map(|line| {
            if prefix_with_addr {
                format!("{addr:<24} {line}")
            } else {
                line
            }
        }));
        json.insert(addr.to_owned(), json!(table));
    }
    Ok(report.with_json(json.into()).with_failures(failures))
}

async fn get_config(cx: &Context, args: &MembersArgs) -> Outcome {
    let brokers = args.target.members(cx).await?;
    let cluster_members = match (
        args.target.broker.as_deref(),
        args.target.cluster.as_deref(),
    ) {
        (None, Some(cluster)) => cx.list_brokers(Some(cluster)).await?,
        _ => Vec::new(),
    };
    let (answers, failures) = cx
        .fan_out(&brokers, |addr| cx.admin.broker_config(addr))
        .await?;
    Ok(config_report(answers, &cluster_members).with_failures(failures))
}

/// `configs` has the address and the properties text of each server.
pub(crate) fn config_report(
    configs: Vec<(&str, String)>,
    cluster_members: &[BrokerAddress],
) -> Report {
    let (mut json, mut report) = (serde_json::Map::new(), Report::default());
    for (addr, text) in configs {
        let table = parse_properties(&text);
        report = report
            .line(format!(
                "============{}============",
                title(addr, cluster_members)
            ))
            .lines(
                table
                    .iter()
                    .map(|(key, value)| format!("{key:<50}=  {value}")),
            );
        json.insert(addr.to_owned(), json!(table));
    }
    report.with_json(json.into())
}

/// The title above a server's settings, as in RocketMQ's mqadmin.
fn title(addr: &str, cluster_members: &[BrokerAddress]) -> String {
    let Some(this_broker) = cluster_members.iter().find(|address| address.addr == addr) else {
        return addr.to_owned();
    };
    if this_broker.id == MASTER_ID {
        return format!("Master: {addr}");
    }
    let is_its_master = |address: &&BrokerAddress| {
        address.broker_name == this_broker.broker_name && address.id == MASTER_ID
    };
    let master = cluster_members
        .iter()
        .find(is_its_master)
        .map_or("none", |address| &address.addr);
    format!("My Master: {master}=====Slave: {addr}")
}

pub(crate) async fn update_config(cx: &Context, args: &UpdateBrokerConfigArgs) -> Outcome {
    let (key, value) = (&args.key, &args.value);
    let settings = BTreeMap::from([(key.to_owned(), value.to_owned())]);

    refuse_without(
        args.update_all_broker && args.target.cluster.is_none(),
        "--updateAllBroker",
        "--clusterName",
    )?;
    let brokers = args.target.masters(cx).await?;
    if key == "brokerPermission"
        && let Ok(permission) = value.parse()
    {
        warn_if_permission_moves_keys(cx, &brokers, minimq_protocol::perm::is_writable(permission))
            .await;
    }
    let is_retention_time = RETENTION_KEYS.contains(&key.as_str());
    if is_retention_time {
        // Ask for confirmation if a shorter retention time would delete messages.
        shorter_time::confirm(cx, &brokers, |addr| {
            cx.admin.preview_settings(addr, &settings)
        })
        .await?;
    }
    let is_given_by_address = args
        .target
        .broker
        .as_ref()
        .is_some_and(|broker| broker.contains(':'));
    // A new retention time also goes to the slaves, because a failover would otherwise undo it. But a broker that is
    // given by its address is changed alone.
    let updates_slaves = args.update_all_broker || is_retention_time && !is_given_by_address;
    let members = if updates_slaves {
        cx.list_brokers(None).await?
    } else {
        Vec::new()
    };
    let update = |addr| cx.admin.update_broker_config(addr, &settings);
    let (answers, mut failures) = cx.fan_out(&brokers, update).await?;
    let mut addrs: Vec<&str> = answers.iter().map(|(addr, ())| *addr).collect();
    for slave in slaves_of(&addrs, &members) {
        match update(slave).await {
            Ok(()) => addrs.push(slave),
            Err(error) => failures.push(cx.reach.describe(slave, &error.into())),
        }
    }
    let lines = addrs.iter().map(|addr| updated_line(addr));
    Ok(
        Report::new(json!({ "key": key, "value": value, "brokers": addrs }))
            .lines(lines)
            .with_warnings(
                addrs
                    .iter()
                    .filter_map(|addr| address_warning(addr, key, value)),
            )
            .with_failures(failures),
    )
}

fn slaves_of<'m>(masters: &[&str], members: &'m [BrokerAddress]) -> Vec<&'m str> {
    let is_master = |member: &&BrokerAddress| masters.contains(&member.addr.as_str());
    let sets = Vec::from_iter(
        members
            .iter()
            .filter(is_master)
            .map(|master| &master.broker_name),
    );
    let slaves = members
        .iter()
        .filter(|member| !is_master(member) && sets.contains(&&member.broker_name));
    slaves.map(|slave| slave.addr.as_str()).collect()
}

/// A warning if the new setting changes the address that routes advertise for the broker at `addr`.
fn address_warning(addr: &str, key: &str, value: &str) -> Option<String> {
    let (host, port) = addr.rsplit_once(':')?;
    let host = host.trim_matches(['[', ']']);
    let undo = format!("To undo this: mqadmin broker alter {addr} --set {key}=");
    match key {
        "listenPort" if value != port => Some(format!(
            "routes name port {value} at once, but the broker listens on its old port until it is restarted. Until \
             then, clients reach it only if the new port is forwarded. {undo}{port}"
        )),
        "brokerIP1" if value != host => Some(format!(
            "routes name {value} at once, so clients must be able to reach the broker there. {undo}{host}"
        )),
        _ => None,
    }
}

/// `broker` is the name of a set, or the address of a member.
async fn resolve_set_name(cx: &Context, broker: &str) -> Result<String, Failure> {
    if !broker.contains(':') {
        return Ok(broker.to_owned());
    }
    let addresses = cx.list_brokers(None).await?;
    let found = addresses.into_iter().find(|address| address.addr == broker);
    found.map(|address| address.broker_name).ok_or_else(|| {
        Failure::NotFound(format!(
            "no broker is registered at {broker}; `mqadmin cluster list` shows the brokers"
        ))
    })
}

async fn change_write_permission(cx: &Context, args: &WritePermArgs, is_writable: bool) -> Outcome {
    let broker = &resolve_set_name(cx, &args.broker).await?;
    if let Ok(addr) = cx.broker_addr(broker).await {
        warn_if_permission_moves_keys(cx, &[addr], is_writable).await;
    }
    let verb = if is_writable { "add" } else { "wipe" };
    let servers = cx.admin.name_servers();
    let (answers, failures) = cx
        .fan_out(&servers, |server| async move {
            if is_writable {
                cx.admin.add_write_permission(server, broker).await
            } else {
                cx.admin.wipe_write_permission(server, broker).await
            }
        })
        .await?;
    if answers.iter().all(|(_, topics)| *topics == 0) {
        // No topic was changed, perhaps because the name is mistyped. Fail if there is no such broker.
        cx.broker_addr(broker).await?;
    }
    if !is_writable {
        cx.reach.warn(format!(
        "this does not last: producers return when a topic of {broker} changes, its master changes or restarts, or a \
         name server restarts. `mqadmin broker drain {broker}` lasts"
    ));
    }
    let json: Vec<_> = answers
        .iter()
        .map(|(server, topics)| json!({ "nameServer": server, "topics": topics }))
        .collect();
    let lines = answers.iter().map(|(server, topics)| {
        format!("{verb} write perm of broker[{broker}] in name server[{server}] OK, {topics}")
    });
    let failures = failures
        .into_iter()
        .map(|error| format!("{verb} write perm of broker[{broker}] Failed: {error}"));
    Ok(Report::new(json.into())
        .lines(lines)
        .with_failures(failures))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_of_a_cluster_say_who_is_master_and_whose_slave() {
        let member = |id, addr: &str| BrokerAddress {
            cluster: "C".to_owned(),
            broker_name: "broker-a".to_owned(),
            id,
            addr: addr.to_owned(),
        };
        let addresses = [member(0, "a:1"), member(1, "a:2")];
        assert_eq!(title("a:1", &addresses), "Master: a:1");
        assert_eq!(title("a:2", &addresses), "My Master: a:1=====Slave: a:2");
        assert_eq!(title("a:1", &[]), "a:1");
    }
}
