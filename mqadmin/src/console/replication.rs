//! The replication page: how many bytes each slave lacks, and what that means for the safety of messages.

use maud::{Markup, Render, html};
use minimq_protocol::body::HaClientRuntimeInfo;
use minimq_protocol::internal::health::IS_LONE_NODE;

use super::page::{Fields, Page, Table, badge, count, empty, part, time};
use super::plot::spark;
use super::samples::Samples;
use super::site::Site;
use crate::failure::Failure;
use crate::queries::cluster::{BrokerSet, ClusterState, Layout, Node};
use crate::queries::overview::size;

/// What a slave says about its copying.
fn copying(node: &Node) -> Option<&HaClientRuntimeInfo> {
    let info = node.replication.as_ref().filter(|_| !node.is_master())?;
    Some(&info.ha_client_runtime_info)
}

fn state_cell(set: &BrokerSet, node: &Node) -> Markup {
    if node.broker.figures.is_err() {
        return badge("bad", node.health().0);
    }
    let info = node.replication.as_ref();
    if let Some(trouble) = info.and_then(|info| info.trouble.as_ref()) {
        let word = if node.is_master() {
            "slaves cannot connect"
        } else {
            "does not copy"
        };
        return html! { (badge("bad", word)) br; (trouble) };
    }
    if node.is_master() {
        return match info.map_or(set.running() - 1, |info| info.ha_connection_info.len()) {
            0 if node.reports(IS_LONE_NODE) => badge("good", "OK"),
            0 => badge("warn", "no slave"),
            slaves => {
                html! { (badge("good", "OK")) " " (count(slaves as i64, "slave")) " connected" }
            }
        };
    }
    match (
        node.broker.missing,
        copying(node).map_or(0, |info| info.transferred_byte_in_second),
    ) {
        (None, _) if set.master().is_some() => badge("warn", "unknown"),
        (None, _) => badge("warn", "master not reachable"),
        (Some(0), _) => badge("good", "up to date"),
        (Some(missing), speed) if missing <= speed => badge("good", "keeps up"),
        (Some(_), ..=0) => badge("warn", "behind"),
        (Some(missing), speed) => html! {
            (badge("warn", "catching up")) " " (count(missing / speed + 1, "second")) " left"
        },
    }
}

/// A set without slaves has only the first columns, and a master leaves the others empty.
fn set_table(set: &BrokerSet, layout: Layout, samples: &Samples) -> impl Render {
    let mut table = Table::of(&set.nodes);
    if layout == Layout::Nodes {
        table = table.whole("Node", Node::name);
    }
    let table = table
        .whole("Role", |node| {
            node.role()
                .map_or_else(|| "–".to_owned(), |_| node.broker.role())
        })
        .whole("Address", Node::addr)
        .text("State", |node| state_cell(set, node));
    if set.nodes.iter().all(Node::is_master) {
        return table;
    }
    table
        .right("Lag", |node| node.lag_text().unwrap_or_default())
        .right("Copied/s", |node| {
            html! { @if let Some(info) = copying(node) { (size(info.transferred_byte_in_second)) } }
        })
        .whole("Last contact with master", |node| {
            html! { @if let Some(info) = copying(node) { (time(info.last_read_timestamp)) } }
        })
        .text("Lag history", |node| {
            let lags = samples.slaves.of(node.addr());
            spark(&samples.times, lags.filter(|_| !node.is_master()), size)
        })
}

/// What would be lost with the master's disk.
fn durability(set: &BrokerSet) -> Option<&'static str> {
    match set
        .master()
        .filter(|_| set.running() > 1)?
        .config
        .get("brokerRole")?
        .as_str()
    {
        "SYNC_MASTER" => Some("A send is answered when all slaves in sync have the message."),
        _ => Some(
            "Sends do not wait for slaves. If the master's disk is lost, so are the messages that the slaves lack.",
        ),
    }
}

pub(super) async fn page(site: &Site, fields: &Fields) -> Result<Page, Failure> {
    let mut state = ClusterState::read(&site.cx, None).await?;
    site.roster.borrow().amend(&mut state);
    let (sets, others) = part(&state.sets, fields, "/replication", &[]);
    let samples = site.samples.borrow();
    let body = html! {
        p { (state.summary()) }
        @for set in sets {
            h2 { (set.name) @if !set.cluster.is_empty() { " of " (set.cluster) } }
            @if set.nodes.is_empty() { (empty("None of its brokers is registered.")) } @else { (set_table(set, state.layout, &samples)) }
            @if let Some(text) = durability(set) { p { (text) } }
        }
        (others)
    };
    Ok(Page::new("/replication", "Replication", body))
}
