//! `filter list` and `filterPush`, which talk directly to filter servers.

use clap::Args;
use minimq_client::admin::ClusterFilters;
use minimq_ops::connection::context::Context;
use minimq_ops::failure::Failure;
use minimq_ops::filter_module::{LocalFilter, read_module};
use minimq_ops::output::columns::{Column, plain_cell};
use minimq_ops::output::report::{Colour, Report};
use minimq_ops::queries::body_text::json_of;
use minimq_ops::queries::overview::{filter_servers, size};
use minimq_protocol::body::FilterStats;
use minimq_protocol::message::crc::body_crc;
use serde_json::json;

use crate::syntax::command::{CommandSpec, Outcome, Run};

const UNAFFECTED_CONSUMERS_NOTE: &str = "This does not affect consumers that upload a filter, which keep their own, or \
    those that subscribe without one. To filter for all members of the group, use `mqadmin filter deploy` and `filter \
    attach`.";

/// The state of an attached filter that has had no message lately.
const IDLE: &str = "idle";

pub(crate) const COMMANDS: &[CommandSpec] = &[CommandSpec {
    name: "filterPush",
    about: "Upload a filter module to the filter servers of a topic",
    example: "filterPush big-orders.wasm -t Orders -g billing",
    confirmation: None,
    run: &Run::of(push),
}];

pub(crate) const LIST: CommandSpec = CommandSpec {
    name: "filter list",
    about: "List the filters that filter servers run, with their statistics",
    example: "filter list",
    confirmation: None,
    run: &Run::of(list),
};

#[derive(Args)]
struct FilterListArgs {
    /// Only the filter server at this host:port
    #[arg(short, long)]
    addr: Option<String>,
}

#[derive(Args)]
struct FilterPushArgs {
    /// The WebAssembly module's file: binary, text or base64
    module: String,
    /// The topic
    #[arg(short, long)]
    topic: String,
    /// The consumer group that uses the filter
    #[arg(short, long = "consumerGroup")]
    group: String,
    /// The subscription's filter class name; by default derived from the module's content
    #[arg(long)]
    name: Option<String>,
}

async fn push(cx: &Context, args: &FilterPushArgs) -> Outcome {
    let path = &args.module;
    let (topic, group) = (&args.topic, &args.group);
    let module = read_module(path)?;
    // Compile it locally first: if that fails, a filter server would refuse it too.
    let filter = LocalFilter::compile(path, &module, topic, group)?.summary();
    let name = match args.name.as_deref() {
        Some(name) => name.to_owned(),
        None => format!("minimq.wasm.x{:08x}x{}", body_crc(&module), module.len()),
    };
    cx.record_unreached_sets_of_topic(topic).await?;
    let outcomes = cx.admin.push_filter(topic, group, &name, &module).await?;
    let (mut accepted_by, mut failures, mut first_failure) = (Vec::new(), Vec::new(), None);
    for (addr, outcome) in outcomes {
        match outcome {
            Ok(()) => accepted_by.push(addr),
            Err(error) => {
                let failure = Failure::from(error);
                failures.push(failure.describe_at(&addr));
                first_failure.get_or_insert(failure);
            }
        }
    }
    if accepted_by.is_empty()
        && let Some(failure) = first_failure
    {
        return Err(failure);
    }
    let lines = accepted_by
        .iter()
        .map(|addr| format!("filter {name} given to {addr} for {topic}@{group}"))
        .collect::<Vec<_>>();
    Ok(Report::new(json!({
        "name": name, "hash": filter.hash, "size": filter.size, "topic": topic, "group": group,
        "filterServers": accepted_by,
    }))
    .lines(lines)
    .line(UNAFFECTED_CONSUMERS_NOTE)
    .with_failures(failures))
}

async fn list(cx: &Context, args: &FilterListArgs) -> Outcome {
    let servers: Vec<String> = match args.addr.as_deref() {
        Some(addr) => vec![addr.to_owned()],
        None => filter_servers(cx).await?,
    };
    let (answers, failures) = cx
        .fan_out(&servers, |addr| cx.admin.filter_stats(addr))
        .await?;
    let (mut rows, mut json) = (Vec::new(), Vec::new());
    // The deployed filters are needed only for the rows of idle filters, so a failure to fetch them is ignored.
    let deployed = cx.admin.deployed_filters().await.ok();
    for (addr, mut stats) in answers {
        let mut value = json_of(&stats);
        value["addr"] = addr.into();
        json.push(value);
        let broker = stats.broker_name.unwrap_or(stats.broker_addr);
        if let Some(deployed) = &deployed {
            add_idle_filters(&mut stats.filters, deployed, &broker);
        }
        let row = |filter| FilterRow {
            addr: addr.to_owned(),
            broker: broker.clone(),
            filter,
        };
        if stats.filters.is_empty() {
            rows.push(row(None));
        }
        rows.extend(stats.filters.into_iter().map(Some).map(row));
    }
    let droppable_columns = &["Hash", "Filter", "Broker", "P50(us)", "Memory", "P99(us)"];
    Ok(Report::new(json.into())
        .screen_columns(&rows, LIST_COLUMNS, droppable_columns)
        .with_failures(failures))
}

/// A filter server reports only the deployed filters that it has run recently. This adds the others that are attached
/// at the broker.
fn add_idle_filters(filters: &mut Vec<FilterStats>, deployed: &ClusterFilters, broker_name: &str) {
    let brokers = deployed
        .brokers
        .iter()
        .filter(|broker| broker.broker_name == broker_name);
    for attached in brokers.flat_map(|broker| &broker.filters.attached) {
        let attachment = &attached.attachment;
        if !filters.iter().any(|filter| {
            filter.topic == attachment.topic && filter.consumer_group == attachment.group
        }) {
            // A module is shown as `NAME@VERSION`. All expressions are shown by one name, without their text.
            let class_name = match attachment.expression() {
                Some(_) => attachment.name.clone(),
                None => attachment.filter(),
            };
            filters.push(FilterStats {
                class_name,
                consumer_group: attachment.group.clone(),
                hash: attachment.hash.clone(),
                state: IDLE.to_owned(),
                topic: attachment.topic.clone(),
                ..FilterStats::default()
            });
        }
    }
}

/// A row of `filter list`. A filter server without filters has one row too.
struct FilterRow {
    addr: String,
    broker: String,
    filter: Option<FilterStats>,
}

/// The JSON keys are empty because `list` builds its JSON separately.
const LIST_COLUMNS: &[Column<FilterRow>] = &[
    ("Filter Server", "", |row| plain_cell(&*row.addr)),
    ("Broker", "", |row| plain_cell(&*row.broker)),
    ("Topic@Group", "", |row| match &row.filter {
        Some(stats) => plain_cell(format!("{}@{}", stats.topic, stats.consumer_group)),
        None => plain_cell("(no filter)"),
    }),
    ("Filter", "", |row| {
        plain_cell(row.filter.as_ref().map(|stats| &*stats.class_name))
    }),
    ("Hash", "", |row| {
        plain_cell(
            row.filter
                .as_ref()
                .map(|stats| format!("{:.12}", stats.hash)),
        )
    }),
    ("State", "", |row| {
        let state = row.filter.as_ref().map(|stats| &*stats.state);
        plain_cell(state).colour_row_if(
            state.is_some_and(|state| state != "active" && state != IDLE),
            Colour::Yellow,
        )
    }),
    ("Received", "", |row| {
        plain_cell(row.filter.as_ref().map(|stats| stats.received))
    }),
    ("Matched", "", |row| {
        plain_cell(row.filter.as_ref().map(|stats| stats.matched))
    }),
    ("Failed", "", |row| {
        plain_cell(row.filter.as_ref().map(|stats| stats.failed))
    }),
    ("P50(us)", "", |row| {
        plain_cell(row.filter.as_ref().map(|stats| micros(stats.p50_nanos)))
    }),
    ("P99(us)", "", |row| {
        plain_cell(row.filter.as_ref().map(|stats| micros(stats.p99_nanos)))
    }),
    ("Memory", "", |row| {
        plain_cell(row.filter.as_ref().map(|stats| size(stats.memory)))
    }),
];

fn micros(nanos: i64) -> String {
    format!("{:.1}", nanos as f64 / 1000.0)
}
