//! The cluster on one screen: `status`, and `top`, which repeats it.

use std::time::Duration;

use clap::Args;
use minimq_protocol::header::MINIMQ_VERSION;
use serde_json::json;

use crate::commands::shared::node_table;
use crate::commands::shared::repeat::repeat;
use crate::connection::context::Context;
use crate::connection::reachability::Needs;
use crate::dialect;
use crate::failure::Failure;
use crate::options::values::{rounds, seconds, within};
use crate::output::columns::{Cell, Column, json_rows, same, shown};
use crate::output::report::{Colour, Form, Report};
use crate::output::text;
use crate::queries::brokers::{first_rate, version};
use crate::queries::cluster::{ClusterState, Layout, NameServer};
use crate::queries::diagnosis::of_servers;
use crate::queries::health::Health;
use crate::queries::overview::{BrokerState, FilterServerState, broker_states, size};
use crate::queries::progress::{GroupProgress, all_groups};
use crate::queries::proxies::ProxyState;
use crate::syntax::command::{CommandSpec, Mode, Outcome, Run};

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "status",
        about: "Show the roles, health, throughput, lag and disks on one screen",
        example: "status",
        danger: None,
        run: &Run::of(status),
    },
    CommandSpec {
        name: "top",
        about: "Watch the busiest brokers and groups",
        example: "top --interval 2",
        danger: None,
        run: &Run::in_mode(Mode::Endless("--times"), top),
    },
];

#[derive(Args)]
struct StatusArgs {
    /// Number of groups to show, largest lag first
    #[arg(short, long, default_value = "10", value_parser = within::<usize>(1..=100_000))]
    count: usize,
}

#[derive(Args)]
struct TopArgs {
    /// Seconds between rounds
    #[arg(long, default_value = "2", value_parser = seconds, conflicts_with = "once")]
    interval: Duration,
    /// Stops after this many rounds
    #[arg(long, value_parser = rounds, conflicts_with = "once")]
    times: Option<u64>,
    /// One round
    #[arg(long)]
    once: bool,
    /// Groups shown
    #[arg(short, long, default_value = "10", value_parser = within::<usize>(1..=100_000))]
    count: usize,
}

pub(crate) const BROKER_COLUMNS: &[Column<BrokerState>] = &[
    ("#Cluster", "cluster", |one| same(&*one.place.cluster)),
    ("#Broker", "broker", |one| same(&*one.place.broker)),
    ("", "id", |one| same(one.place.id)),
    ("#Role", "role", |one| same(one.role())),
    ("#Addr", "addr", |one| same(&*one.place.addr)),
    ("#Health", "health", |one| {
        same(one.health()).colour_row(one.colour())
    }),
    ("", "error", |one| same(one.state.reason())),
    ("#Version", "version", |one| {
        let both = one.figures.as_ref().map(version).unwrap_or_default();
        shown(one.figure("brokerVersionDesc"), both)
    }),
    ("", "minimqVersion", |one| same(one.figure(MINIMQ_VERSION))),
    ("", "uptime", |one| same(one.figure("runtime"))),
    ("#In/s", "inTps", |one| one.rate("putTps")),
    ("#Out/s", "outTps", |one| one.rate("getTransferedTps")),
    ("#Disk", "diskRatio", |one| {
        one.measured(one.disk(), format!("{:.0}%", one.disk() * 100.0))
    }),
    ("#Behind", "dispatchBehindBytes", |one| {
        let bytes = one.number("dispatchBehindBytes");
        one.measured(bytes, size(bytes))
    }),
    ("#Not Copied", "copyMissingBytes", |one| {
        shown(one.missing, one.missing.map(size).unwrap_or_default())
    }),
];

/// The columns of the text. The last one is only of interest where there are slaves.
fn broker_columns(brokers: &[BrokerState]) -> Vec<Column<BrokerState>> {
    let has_slaves = brokers.iter().any(|broker| broker.place.id != 0);
    let mut columns = BROKER_COLUMNS[..BROKER_COLUMNS.len() - usize::from(!has_slaves)].to_vec();
    columns.retain(|(_, name, _)| !dialect::is_plain() || *name != "dispatchBehindBytes");
    columns
}

/// Columns that are left out on a narrow screen.
pub(crate) const BROKER_SPARE: &[&str] = &["#Cluster", "#Behind", "#Version"];

/// The groups that lag most.
async fn busiest(cx: &Context, count: usize) -> Result<(Vec<GroupProgress>, Vec<String>), Failure> {
    cx.expect_all_sets(Needs::Master).await?;
    let (mut groups, missing) = match all_groups(cx).await {
        Ok(found) => found,
        // No master answers, which the table of brokers already shows.
        Err(failure) if failure.is_unanswered() || failure.is_denied() => (Vec::new(), Vec::new()),
        Err(failure) => return Err(failure),
    };
    groups.sort_by(|a, b| b.diff.cmp(&a.diff).then_with(|| a.group.cmp(&b.group)));
    groups.truncate(count);
    Ok((groups, missing))
}

const GROUP_COLUMNS: &[Column<GroupProgress>] = &[
    ("#Group", "group", |one| same(&*one.group)),
    ("#Members", "members", |one| same(one.clients.len())),
    ("#Version", "", |one| match &one.newest {
        Some(newest) => same(format!("{} {}", newest.language, newest.version)),
        None => same("OFFLINE"),
    }),
    ("#Out/s", "tps", |one| {
        shown(one.tps, format!("{:.1}", one.tps))
    }),
    ("#Behind", "diffTotal", |one| {
        same(one.diff).colour_row_if(one.clients.is_empty() && one.diff > 0, Colour::Yellow)
    }),
    ("", "topics", |one| same(json!(one.topics))),
    ("", "queues", |one| same(json!(one.queues))),
];

/// Scripts count on the columns that a pipe gets.
fn group_columns() -> Vec<Column<GroupProgress>> {
    let mut columns = GROUP_COLUMNS.to_vec();
    if dialect::is_plain() {
        columns.push(("#Lag Time", "", |group| same(group.lag.time_text())));
    }
    columns
}

const GROUP_SPARE: &[&str] = &["#Version"];

const NAME_SERVER_COLUMNS: &[Column<NameServer>] = &[
    ("#Name Server", "addr", |server| same(&*server.addr)),
    ("#Health", "reached", |server| reached(&server.state)),
    ("", "error", |server| same(server.state.reason())),
];

const FILTER_SERVER_COLUMNS: &[Column<FilterServerState>] = &[
    ("#Filter Server", "addr", |one| same(one.addr.as_str())),
    ("#Health", "reached", |one| reached(&one.state)),
    ("", "error", |one| same(one.state.reason())),
    ("#Broker", "", |one| {
        same(
            one.stats
                .as_ref()
                .and_then(|stats| stats.broker_name.as_deref()),
        )
    }),
    ("#Filters", "filters", |one| {
        same(one.stats.as_ref().map(|stats| stats.filters.len()))
    }),
    ("#Instances", "", |one| {
        same(one.stats.as_ref().map(|stats| stats.instances))
    }),
    ("#Memory", "", |one| {
        same(one.stats.as_ref().map(|stats| size(stats.instance_memory)))
    }),
];

const PROXY_COLUMNS: &[Column<ProxyState>] = &[
    ("#Proxy", "addr", |one| same(&*one.report.addr)),
    ("#Health", "health", |one| {
        same(one.health()).colour_row(one.state.colour())
    }),
    ("", "error", |one| same(one.state.reason())),
    ("#Version", "version", |one| same(&*one.report.version)),
    ("#Connections", "connections", |one| {
        same(one.report.connections)
    }),
    ("#Clients", "clients", |one| same(one.report.clients)),
];

fn reached(state: &Health) -> Cell {
    shown(!state.is_away(), state.word()).colour_row(state.colour())
}

async fn status(cx: &Context, args: &StatusArgs) -> Outcome {
    let state = ClusterState::read(cx, None).await?;
    let ClusterState {
        name_servers,
        filter_servers,
        proxies,
        ..
    } = &state;
    let brokers = Vec::from_iter(state.registered().iter().map(|node| node.broker.clone()));
    let others = name_servers
        .iter()
        .map(|server| (&server.addr, &server.state))
        .chain(filter_servers.iter().map(|one| (&one.addr, &one.state)));
    let notices =
        others.filter_map(|(addr, state)| Some((state, format!("{addr}: {}", state.reason()?))));
    let notices = notices.chain(
        brokers
            .iter()
            .filter_map(|one| Some((&one.state, one.notice()?))),
    );
    // A server that reports trouble has answered, so the report is complete.
    let (mut troubles, missing): (Vec<_>, Vec<_>) =
        notices.partition(|(state, _)| matches!(state, Health::Reported(_)));
    // So is it with a proxy that is away, for which the name servers have answered.
    troubles.extend(proxies.iter().filter_map(|one| {
        Some((
            &one.state,
            format!("proxy {}: {}", one.report.addr, one.state.reason()?),
        ))
    }));
    let mut missing: Vec<String> = missing.into_iter().map(|(_, text)| text).collect();
    let (groups, unanswered) = busiest(cx, args.count).await?;
    missing.extend(unanswered);
    let json = json!({
        "nameServers": json_rows(name_servers, NAME_SERVER_COLUMNS),
        "brokers": json_rows(&brokers, BROKER_COLUMNS),
        "filterServers": json_rows(filter_servers, FILTER_SERVER_COLUMNS),
        "proxies": json_rows(proxies, PROXY_COLUMNS),
        "groups": json_rows(&groups, GROUP_COLUMNS),
    });
    let mut report = server_tables(&state, &brokers);
    if !groups.is_empty() {
        report = report
            .line("")
            .screen_columns(&groups, &group_columns(), GROUP_SPARE);
    }
    let notes = if dialect::is_plain() {
        Vec::from_iter(
            of_servers(&state)
                .iter()
                .map(|found| format!("{}: {}", found.what, found.reason)),
        )
    } else {
        Vec::from_iter(troubles.into_iter().map(|(_, text)| text))
    };
    if !notes.is_empty() {
        report = report.line("").lines(notes);
    }
    Ok(node_table::with_fields(report.with_json(json), &state).missing(missing))
}

fn server_tables(state: &ClusterState, brokers: &[BrokerState]) -> Report {
    let has_roles = !dialect::is_plain() || state.layout != Layout::Nodes;
    let mut report = match dialect::is_plain() {
        true if has_roles => node_table::text(state)
            .line("")
            .columns(&state.name_servers, NAME_SERVER_COLUMNS),
        true => node_table::text(state),
        false => Report::default()
            .columns(&state.name_servers, NAME_SERVER_COLUMNS)
            .line("")
            .screen_columns(brokers, &broker_columns(brokers), BROKER_SPARE),
    };
    if has_roles && !state.filter_servers.is_empty() {
        report = report.line("").screen_columns(
            &state.filter_servers,
            FILTER_SERVER_COLUMNS,
            &["#Memory"],
        );
    }
    if !state.proxies.is_empty() {
        report = report
            .line("")
            .screen_columns(&state.proxies, PROXY_COLUMNS, &["#Version"]);
    }
    report
}

async fn top(cx: &Context, args: &TopArgs) -> Outcome {
    if args.once {
        return round(cx, args).await;
    }
    let live = cx.form == Form::Text && std::io::IsTerminal::is_terminal(&std::io::stdout());
    let rounds = repeat(cx, Some(args.interval), args.times, || async move {
        let report = round(cx, args).await?;
        if live {
            // Clear the screen only when the new content is ready, to avoid flickering.
            crate::output::report::print("\x1b[H\x1b[2J")?;
            return Ok(report.line("").line("q: end"));
        }
        Ok(report)
    });
    if !live {
        return rounds.await;
    }
    tokio::select! {
        done = rounds => done,
        () = crate::output::terminal::quit() => Ok(Report::shown()),
    }
}

async fn round(cx: &Context, args: &TopArgs) -> Outcome {
    let brokers = broker_states(cx).await?;
    let (groups, missing) = busiest(cx, args.count).await?;
    let sum = |key: &str| -> f64 {
        let tables = brokers
            .iter()
            .filter_map(|broker| broker.figures.as_ref().ok());
        tables.map(|table| first_rate(table, key)).sum()
    };
    let (incoming, outgoing) = (sum("putTps"), sum("getTransferedTps"));
    let behind: i64 = groups.iter().map(|group| group.diff).sum();
    let lag = if dialect::is_plain() { "lag" } else { "behind" };
    let now = text::now_ms();
    let json = json!({
        "time": now, "inTps": incoming, "outTps": outgoing,
        "brokers": json_rows(&brokers, BROKER_COLUMNS),
        "groups": json_rows(&groups, GROUP_COLUMNS),
    });
    let away = brokers
        .iter()
        .filter(|broker| broker.figures.is_err())
        .filter_map(BrokerState::notice);
    Ok(Report::new(json)
        .painted(
            Colour::Bold,
            format!(
                "{}  in {incoming:.1}/s  out {outgoing:.1}/s  {lag} {behind}",
                text::time_or_na(now)
            ),
        )
        .screen_columns(&brokers, &broker_columns(&brokers), BROKER_SPARE)
        .line("")
        .screen_columns(&groups, &group_columns(), GROUP_SPARE)
        .missing(away.collect::<Vec<_>>())
        .missing(missing))
}
