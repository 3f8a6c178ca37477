//! The web console's replication page. For each broker set it shows how many bytes each slave lags behind, and what
//! that means for durability.

use maud::{Markup, Render, html};
use minimq_ops::failure::Failure;
use minimq_ops::queries::cluster::{BrokerSet, ClusterState, Layout, Node};
use minimq_ops::queries::overview::size;
use minimq_protocol::body::HaClientRuntimeInfo;
use minimq_protocol::report::health::IS_LONE_NODE;

use super::page::{Fields, Page, Table, badge, count, empty, paginate, time};
use super::plot::sparkline;
use super::samples::Samples;
use super::site::Site;

fn slave_status(node: &Node) -> Option<&HaClientRuntimeInfo> {
    let info = node.replication.as_ref().filter(|_| !node.is_master())?;
    Some(&info.ha_client_runtime_info)
}

fn state_cell(set: &BrokerSet, node: &Node) -> Markup {
    if node.broker.stats.is_err() {
        let (label, _colour) = node.health();
        return badge("bad", label);
    }
    let info = node.replication.as_ref();
    if let Some(problem) = info.and_then(|info| info.trouble.as_ref()) {
        let label = if node.is_master() {
            "slaves cannot connect"
        } else {
            "does not copy"
        };
        return html! { (badge("bad", label)) br; (problem) };
    }
    if node.is_master() {
        // Without a replication report, assume that the set's other running brokers are connected. Having no slave is
        // fine for a broker that is configured to run alone (`IS_LONE_NODE`).
        let connected_slaves = info.map_or(set.running_count() - 1, |info| {
            info.ha_connection_info.len()
        });
        return match connected_slaves {
            0 if node.has_stat(IS_LONE_NODE) => badge("good", "OK"),
            0 => badge("warn", "no slave"),
            slaves => {
                html! { (badge("good", "OK")) " " (count(slaves as i64, "slave")) " connected" }
            }
        };
    }
    // A slave keeps up if it lags by no more bytes than it copies in one second.
    let bytes_per_second = slave_status(node).map_or(0, |info| info.transferred_byte_in_second);
    match (node.broker.lag_bytes, bytes_per_second) {
        (None, _) if set.master().is_some() => badge("warn", "unknown"),
        (None, _) => badge("warn", "master not reachable"),
        (Some(0), _) => badge("good", "up to date"),
        (Some(lag_bytes), speed) if lag_bytes <= speed => badge("good", "keeps up"),
        (Some(_), ..=0) => badge("warn", "behind"),
        (Some(lag_bytes), speed) => html! {
            (badge("warn", "catching up")) " " (count(lag_bytes / speed + 1, "second")) " left"
        },
    }
}

fn set_table(set: &BrokerSet, layout: Layout, samples: &Samples) -> impl Render {
    let mut table = Table::of(&set.nodes);
    if layout == Layout::Nodes {
        table = table.nowrap("Node", Node::name);
    }
    let table = table
        .nowrap("Role", |node| {
            node.role()
                .map_or_else(|| "–".to_owned(), |_| node.broker.role())
        })
        .nowrap("Address", Node::addr)
        .text("State", |node| state_cell(set, node));
    if set.nodes.iter().all(Node::is_master) {
        return table;
    }
    table
        .right_aligned("Lag", |node| node.lag_text().unwrap_or_default())
        .right_aligned("Copied/s", |node| {
            html! { @if let Some(info) = slave_status(node) { (size(info.transferred_byte_in_second)) } }
        })
        .nowrap("Last contact with master", |node| {
            html! { @if let Some(info) = slave_status(node) { (time(info.last_read_timestamp)) } }
        })
        .text("Lag history", |node| {
            let lags = samples.slaves.series(node.addr());
            sparkline(&samples.times, lags.filter(|_| !node.is_master()), size)
        })
}

/// A sentence on whether sends wait for slaves. `None` unless a master and at least one slave are running.
fn durability_text(set: &BrokerSet) -> Option<&'static str> {
    let master = set.master().filter(|_| set.running_count() > 1)?;
    match master.config.get("brokerRole")?.as_str() {
        "SYNC_MASTER" => Some("A send is answered when all slaves in sync have the message."),
        _ => Some(
            "Sends do not wait for slaves. If the master's disk is lost, so are the messages that the slaves lack.",
        ),
    }
}

pub(super) async fn page(site: &Site, fields: &Fields) -> Result<Page, Failure> {
    let mut state = ClusterState::read(&site.cx, None).await?;
    site.roster.borrow().merge_into(&mut state);
    let (sets, page_links) = paginate(&state.sets, fields, "/replication", &[]);
    let samples = site.samples.borrow();
    let body = html! {
        p { (state.summary()) }
        @for set in sets {
            h2 { (set.name) @if !set.cluster.is_empty() { " of " (set.cluster) } }
            @if set.nodes.is_empty() {
                (empty("None of its brokers is registered."))
            } @else {
                (set_table(set, state.layout, &samples))
            }
            @if let Some(text) = durability_text(set) { p { (text) } }
        }
        (page_links)
    };
    Ok(Page::new("/replication", "Replication", body))
}
