//! Renders the cluster summary and the table of nodes.

use minimq_ops::output::columns::{Cell, Column, formatted_cell, json_rows, plain_cell};
use minimq_ops::output::report::{Colour, Report};
use minimq_ops::queries::cluster::{ClusterState, Layout, Node};
use minimq_ops::wording;
use serde_json::Value;

fn cell_or_dash(value: impl Into<Value>, text: Option<String>) -> Cell {
    formatted_cell(value, text.unwrap_or_else(|| "-".to_owned()))
}

fn columns<'n>(state: &ClusterState) -> Vec<Column<&'n Node>> {
    let (name_heading, set_heading) = match state.layout {
        Layout::Nodes if state.sets.len() > 1 => ("Node", "Set"),
        Layout::Nodes => ("Node", ""),
        Layout::OneProcess | Layout::SeparateRoles => ("Broker", ""),
    };
    let has_several_clusters = state.topology.info.cluster_addr_table.len() > 1;
    vec![
        (name_heading, "name", |node| plain_cell(node.name())),
        (
            if has_several_clusters { "Cluster" } else { "" },
            "cluster",
            |node| plain_cell(&*node.broker.address.cluster),
        ),
        (set_heading, "broker", |node| {
            plain_cell(&*node.broker.address.broker_name)
        }),
        ("Address", "addr", |node| plain_cell(node.addr())),
        ("", "running", |node| plain_cell(node.is_running())),
        ("Role", "role", |node| {
            formatted_cell(node.role(), node.role().unwrap_or("-"))
        }),
        ("Health", "health", |node| {
            let (label, colour) = node.health();
            plain_cell(label).colour_row(colour)
        }),
        ("", "inSync", |node| plain_cell(node.is_in_sync())),
        ("Lag", "lagBytes", |node| {
            cell_or_dash(node.broker.lag_bytes, node.lag_text())
        }),
        ("Sync Time", "syncMicros", |node| {
            cell_or_dash(node.fsync_micros(), node.fsync_time_text())
        }),
        ("Disk", "diskRatio", |node| {
            cell_or_dash(node.disk_usage(), node.disk_text())
        }),
        ("In/s", "", |node| node.broker.rate_cell("putTps")),
        ("Out/s", "", |node| {
            node.broker.rate_cell("getTransferedTps")
        }),
        ("Version", "", |node| {
            plain_cell(node.version().map(wording::version))
        }),
    ]
}

pub(crate) fn text_report(state: &ClusterState) -> Report {
    let report = Report::default().coloured_line(Colour::Bold, state.summary());
    let nodes = Vec::from_iter(state.nodes());
    if nodes.is_empty() {
        return report;
    }
    report.line("").screen_columns(
        &nodes,
        &columns(state),
        &["Version", "Out/s", "In/s", "Address"],
    )
}

pub(crate) fn with_json_fields(report: Report, state: &ClusterState) -> Report {
    let nodes = json_rows(&Vec::from_iter(state.nodes()), &columns(state));
    report
        .with_field("summary", state.summary().into())
        .with_field("nodes", nodes)
}
