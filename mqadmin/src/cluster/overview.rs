//! One-screen overviews of a cluster: `mqadmin cluster describe` shows its servers and the groups that lag most, and `top` keeps
//! refreshing the brokers and groups.

use std::time::Duration;

use clap::Args;
use minimq_ops::connection::context::Context;
use minimq_ops::connection::reachability::Needs;
use minimq_ops::failure::Failure;
use minimq_ops::options::values::{rounds, seconds, within};
use minimq_ops::output::columns::{Cell, Column, formatted_cell, json_rows, plain_cell};
use minimq_ops::output::report::{Colour, OutputFormat, Report};
use minimq_ops::output::text;
use minimq_ops::process::{self, Stream};
use minimq_ops::queries::brokers::{first_rate, version};
use minimq_ops::queries::cluster::{ClusterState, Layout, NameServer};
use minimq_ops::queries::diagnosis::server_findings;
use minimq_ops::queries::health::Health;
use minimq_ops::queries::overview::{BrokerState, FilterServerState, broker_states, size};
use minimq_ops::queries::progress::{GroupProgress, all_groups};
use minimq_ops::queries::proxies::ProxyState;
use minimq_ops::wording;
use minimq_protocol::header::MINIMQ_VERSION;
use serde_json::json;

use crate::syntax::command::{CommandSpec, Mode, Outcome, Run};
use crate::views::node_table;
use crate::views::repeat::repeat;

pub(crate) const COMMANDS: &[CommandSpec] = &[CommandSpec {
    name: "top",
    about: "Watch the busiest brokers and groups",
    example: "top --interval 2",
    confirmation: None,
    run: &Run::in_mode(Mode::Endless("--times"), top),
}];

pub(crate) const DESCRIBE: CommandSpec = CommandSpec {
    name: "cluster describe",
    about: "Show the roles, health, throughput, lag and disks on one screen",
    example: "cluster describe",
    confirmation: None,
    run: &Run::of(status),
};

#[derive(Args)]
struct StatusArgs {
    /// Number of groups to show, largest lag first
    #[arg(short, long, default_value = "10", value_parser = within::<usize>(1..=100_000))]
    count: usize,
}

#[derive(Args)]
struct TopArgs {
    /// Seconds between refreshes
    #[arg(long, default_value = "2", value_parser = seconds, conflicts_with = "once")]
    interval: Duration,
    /// Stops after this many refreshes
    #[arg(long, value_parser = rounds, conflicts_with = "once")]
    times: Option<u64>,
    /// Prints once and exits
    #[arg(long)]
    once: bool,
    /// Number of groups to show
    #[arg(short, long, default_value = "10", value_parser = within::<usize>(1..=100_000))]
    count: usize,
}

const BROKER_COLUMNS: &[Column<BrokerState>] = &[
    ("Cluster", "cluster", |row| {
        plain_cell(&*row.address.cluster)
    }),
    ("Broker", "broker", |row| {
        plain_cell(&*row.address.broker_name)
    }),
    ("", "id", |row| plain_cell(row.address.id)),
    ("Role", "role", |row| plain_cell(row.role())),
    ("Address", "addr", |row| plain_cell(&*row.address.addr)),
    ("Health", "health", |row| {
        plain_cell(row.health_label()).colour_row(row.colour())
    }),
    ("", "error", |row| plain_cell(row.state.reason())),
    ("Version", "version", |row| {
        let full_version = row.stats.as_ref().map(version).unwrap_or_default();
        formatted_cell(
            row.stat("brokerVersionDesc"),
            wording::version(&full_version),
        )
    }),
    ("", "minimqVersion", |row| {
        plain_cell(row.stat(MINIMQ_VERSION))
    }),
    ("", "uptime", |row| plain_cell(row.stat("runtime"))),
    ("In/s", "inTps", |row| row.rate_cell("putTps")),
    ("Out/s", "outTps", |row| row.rate_cell("getTransferedTps")),
    ("Disk", "diskRatio", |row| {
        row.stat_cell(
            row.disk_usage(),
            format!("{:.0}%", row.disk_usage() * 100.0),
        )
    }),
    ("", "dispatchBehindBytes", |row| {
        row.stat_cell(row.number("dispatchBehindBytes"), String::new())
    }),
    ("Lag", "copyMissingBytes", |row| {
        formatted_cell(row.lag_bytes, row.lag_bytes.map(size).unwrap_or_default())
    }),
];

/// Omits the last column, the replication lag, if there are no slaves.
fn broker_columns(brokers: &[BrokerState]) -> Vec<Column<BrokerState>> {
    let has_slaves = brokers.iter().any(|broker| broker.address.id != 0);
    BROKER_COLUMNS[..BROKER_COLUMNS.len() - usize::from(!has_slaves)].to_vec()
}

const DROPPABLE_BROKER_COLUMNS: &[&str] = &["Cluster", "Version"];

/// All groups, with the largest lag first, and error lines for what could not be read.
async fn groups_by_lag(cx: &Context) -> Result<(Vec<GroupProgress>, Vec<String>), Failure> {
    cx.record_all_unreached_sets(Needs::Master).await?;
    let (mut groups, failures) = match all_groups(cx).await {
        Ok(found) => found,
        // The masters are down or deny access. The table of brokers already shows that.
        Err(failure) if failure.is_unanswered() || failure.is_denied() => (Vec::new(), Vec::new()),
        Err(failure) => return Err(failure),
    };
    groups.sort_by(|a, b| {
        b.lag_messages
            .cmp(&a.lag_messages)
            .then_with(|| a.group.cmp(&b.group))
    });
    Ok((groups, failures))
}

const GROUP_COLUMNS: &[Column<GroupProgress>] = &[
    ("Group", "group", |row| plain_cell(&*row.group)),
    ("Members", "members", |row| plain_cell(row.clients.len())),
    ("Version", "", |row| match &row.newest_client {
        Some(newest) => plain_cell(wording::version(&format!(
            "{} {}",
            newest.language, newest.version
        ))),
        None => plain_cell("offline"),
    }),
    ("Out/s", "tps", |row| {
        formatted_cell(row.tps, format!("{:.1}", row.tps))
    }),
    ("Lag", "diffTotal", |row| {
        plain_cell(row.lag_messages).colour_row_if(
            row.clients.is_empty() && row.lag_messages > 0,
            Colour::Yellow,
        )
    }),
    ("Lag Time", "", |row| plain_cell(row.lag.oldest_age_text())),
    ("", "topics", |row| plain_cell(json!(row.topics))),
    ("", "queues", |row| plain_cell(json!(row.queues))),
];

const DROPPABLE_GROUP_COLUMNS: &[&str] = &["Version"];

const NAME_SERVER_COLUMNS: &[Column<NameServer>] = &[
    ("Name Server", "addr", |server| plain_cell(&*server.addr)),
    ("Health", "reached", |server| health_cell(&server.state)),
    ("", "error", |server| plain_cell(server.state.reason())),
];

const FILTER_SERVER_COLUMNS: &[Column<FilterServerState>] = &[
    ("Filter Server", "addr", |row| plain_cell(row.addr.as_str())),
    ("Health", "reached", |row| health_cell(&row.state)),
    ("", "error", |row| plain_cell(row.state.reason())),
    ("Broker", "", |row| {
        plain_cell(
            row.stats
                .as_ref()
                .and_then(|stats| stats.broker_name.as_deref()),
        )
    }),
    ("Filters", "filters", |row| {
        plain_cell(row.stats.as_ref().map(|stats| stats.filters.len()))
    }),
    ("Instances", "", |row| {
        plain_cell(row.stats.as_ref().map(|stats| stats.instances))
    }),
    ("Memory", "", |row| {
        plain_cell(row.stats.as_ref().map(|stats| size(stats.instance_memory)))
    }),
];

const PROXY_COLUMNS: &[Column<ProxyState>] = &[
    ("Proxy", "addr", |row| plain_cell(&*row.report.addr)),
    ("Health", "health", |row| {
        plain_cell(row.health_label()).colour_row(row.state.colour())
    }),
    ("", "error", |row| plain_cell(row.state.reason())),
    ("Version", "version", |row| plain_cell(&*row.report.version)),
    ("Connections", "connections", |row| {
        plain_cell(row.report.connections)
    }),
    ("Clients", "clients", |row| plain_cell(row.report.clients)),
];

fn health_cell(state: &Health) -> Cell {
    formatted_cell(!state.is_unreachable(), state.label()).colour_row(state.colour())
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
    let non_brokers = name_servers
        .iter()
        .map(|server| (&server.addr, &server.state))
        .chain(
            filter_servers
                .iter()
                .map(|server| (&server.addr, &server.state)),
        );
    let notices = non_brokers
        .filter_map(|(addr, state)| Some((state, format!("{addr}: {}", state.reason()?))));
    let notices = notices.chain(
        brokers
            .iter()
            .filter_map(|broker| Some((&broker.state, broker.notice()?))),
    );
    // Servers whose state could not be read make the report incomplete. The problems that they report are findings.
    let unread = notices.filter(|(state, _)| !matches!(state, Health::Reported(_)));
    let mut failures = Vec::from_iter(unread.map(|(_, text)| text));
    let (mut groups, unanswered) = groups_by_lag(cx).await?;
    groups.truncate(args.count);
    failures.extend(unanswered);
    let json = json!({
        "nameServers": json_rows(name_servers, NAME_SERVER_COLUMNS),
        "brokers": json_rows(&brokers, BROKER_COLUMNS),
        "filterServers": json_rows(filter_servers, FILTER_SERVER_COLUMNS),
        "proxies": json_rows(proxies, PROXY_COLUMNS),
        "groups": json_rows(&groups, GROUP_COLUMNS),
    });
    let mut report = server_tables(&state);
    if !groups.is_empty() {
        report = report
            .line("")
            .screen_columns(&groups, GROUP_COLUMNS, DROPPABLE_GROUP_COLUMNS);
    }
    let findings = server_findings(&state).into_iter();
    let problem_lines =
        Vec::from_iter(findings.map(|found| format!("{}: {}", found.subject, found.reason)));
    if !problem_lines.is_empty() {
        report = report.line("").lines(problem_lines);
    }
    Ok(node_table::with_json_fields(report.with_json(json), &state).with_failures(failures))
}

fn server_tables(state: &ClusterState) -> Report {
    // A node runs all roles, so a cluster of nodes needs no tables of name servers and filter servers.
    let shows_role_tables = state.layout != Layout::Nodes;
    let mut report = node_table::text_report(state);
    if shows_role_tables {
        report = report
            .line("")
            .columns(&state.name_servers, NAME_SERVER_COLUMNS);
    }
    if shows_role_tables && !state.filter_servers.is_empty() {
        report = report.line("").screen_columns(
            &state.filter_servers,
            FILTER_SERVER_COLUMNS,
            &["Memory"],
        );
    }
    if !state.proxies.is_empty() {
        report = report
            .line("")
            .screen_columns(&state.proxies, PROXY_COLUMNS, &["Version"]);
    }
    report
}

async fn top(cx: &Context, args: &TopArgs) -> Outcome {
    if args.once {
        return top_screen(cx, args).await;
    }
    let is_interactive = cx.form == OutputFormat::Text && process::is_terminal(Stream::Output);
    let rounds = repeat(cx, Some(args.interval), args.times, || async move {
        let report = top_screen(cx, args).await?;
        if is_interactive {
            // Clear the screen only when the new content is ready, to avoid flickering.
            minimq_ops::output::report::print("\x1b[H\x1b[2J")?;
            return Ok(report.line("").line("q: end"));
        }
        Ok(report)
    });
    if !is_interactive {
        return rounds.await;
    }
    tokio::select! {
        done = rounds => done,
        () = minimq_ops::output::terminal::wait_for_quit() => Ok(Report::already_printed()),
    }
}

async fn top_screen(cx: &Context, args: &TopArgs) -> Outcome {
    let brokers = broker_states(cx).await?;
    let (mut groups, failures) = groups_by_lag(cx).await?;
    let total_rate = |key: &str| -> f64 {
        let tables = brokers
            .iter()
            .filter_map(|broker| broker.stats.as_ref().ok());
        tables.map(|table| first_rate(table, key)).sum()
    };
    let (incoming, outgoing) = (total_rate("putTps"), total_rate("getTransferedTps"));
    let total_lag: i64 = groups.iter().map(|group| group.lag_messages).sum();
    groups.truncate(args.count);
    let now = text::now_ms();
    let json = json!({
        "time": now, "inTps": incoming, "outTps": outgoing,
        "brokers": json_rows(&brokers, BROKER_COLUMNS),
        "groups": json_rows(&groups, GROUP_COLUMNS),
    });
    let unreachable = brokers
        .iter()
        .filter(|broker| broker.stats.is_err())
        .filter_map(BrokerState::notice);
    Ok(Report::new(json)
        .coloured_line(
            Colour::Bold,
            format!(
                "{}  in {incoming:.1}/s  out {outgoing:.1}/s  lag {total_lag}",
                text::time_or_na(now)
            ),
        )
        .screen_columns(
            &brokers,
            &broker_columns(&brokers),
            DROPPABLE_BROKER_COLUMNS,
        )
        .line("")
        .screen_columns(&groups, GROUP_COLUMNS, DROPPABLE_GROUP_COLUMNS)
        .with_failures(unreachable.collect::<Vec<_>>())
        .with_failures(failures))
}

/// The table of a set's members in `broker describe`.
pub(crate) fn members_table(members: &[BrokerState]) -> Report {
    let json = json_rows(members, BROKER_COLUMNS);
    Report::new(json).screen_columns(members, BROKER_COLUMNS, DROPPABLE_BROKER_COLUMNS)
}
