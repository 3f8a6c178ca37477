//! The server tables of the web console's home page: one for brokers, and one for name servers, filter servers and
//! proxies.
//!
//! In a cluster of nodes, a broker's row also stands for the name server and filter server of its node.

use maud::{Markup, html};
use minimq_ops::output::report::Colour;
use minimq_ops::output::text;
use minimq_ops::queries::brokers::first_rate;
use minimq_ops::queries::cluster::{ClusterState, Layout, Node};
use minimq_ops::queries::disk;
use minimq_ops::queries::disk::Forecast;

use crate::page::{Table, badge, count};
use crate::roster::{Pool, Roster};

struct Server<'s> {
    role: &'static str,
    addr: &'s str,
    health: Markup,
    details: Markup,
}

pub(super) struct MissingServer {
    pub(super) addr: String,
    since_ms: i64,
}

/// Empty in a cluster of nodes, whose filter servers have no rows of their own.
pub(super) fn missing_filter_servers(roster: &Roster, layout: Layout) -> Vec<MissingServer> {
    let servers = roster
        .missing()
        .filter(|(pool, ..)| **pool == Pool::FilterServers && layout != Layout::Nodes);
    Vec::from_iter(servers.map(|(_, addr, since_ms)| MissingServer {
        addr: addr.to_owned(),
        since_ms,
    }))
}

fn health_badge(colour: Option<Colour>, word: &str) -> Markup {
    let kind = match colour {
        Some(Colour::Red) => "bad",
        Some(Colour::Yellow) => "warn",
        _ => "good",
    };
    badge(kind, word)
}

pub(super) fn nodes_table(state: &ClusterState) -> Markup {
    let nodes = Vec::from_iter(state.nodes());
    let is_node_layout = state.layout == Layout::Nodes;
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "–".to_owned());
    let rate = |node: &Node, key: &str| {
        Some(first_rate(node.broker.stats.as_ref().ok()?, key).round() as i64)
    };
    let mut table = Table::of(&nodes)
        .text(if is_node_layout { "Node" } else { "Broker" }, |node| {
            node.name()
        });
    if state.topology.info.cluster_addr_table.len() > 1 {
        table = table.text("Cluster", |node| &node.broker.address.cluster);
    }
    if is_node_layout && state.sets.len() > 1 {
        table = table.text("Set", |node| &node.broker.address.broker_name);
    }
    let table = table
        .nowrap("Role", |node| node.role().unwrap_or("–"))
        .text("Address", |node| node.addr())
        .nowrap("Health", |node| {
            let (word, colour) = node.health();
            health_badge(colour, word)
        })
        .right_aligned("Lag", |node| {
            html! { @if let Some(lag) = node.lag_text() { a href="/replication" { (lag) } } @else { "–" } }
        })
        .right_aligned("Sync time", |node| or_dash(node.fsync_time_text()))
        .right_aligned("Disk", |node| {
            html! {
                @if let Some(used) = node.disk_usage() {
                    meter min="0" max="1" high=(disk::HIGH_USAGE) optimum="0" value=(format!("{used:.3}")) {} " "
                }
                (or_dash(node.disk_text()))
            }
        })
        .nowrap("Free space", |node| {
            let forecast = node.broker.stats.as_ref().ok().and_then(Forecast::of);
            or_dash(forecast.map(|forecast| forecast.time_until_full_text()))
        })
        .number("In/s", |node| rate(node, "putTps"))
        .number("Out/s", |node| rate(node, "getTransferedTps"))
        .nowrap("Version", |node| node.version().unwrap_or("–"));
    html! { @if !nodes.is_empty() { (table) } }
}

pub(super) fn other_servers_table(state: &ClusterState, missing: &[MissingServer]) -> Markup {
    let mut servers = Vec::new();
    if state.layout != Layout::Nodes {
        servers.extend(state.name_servers.iter().map(|server| Server {
            role: "Name server",
            addr: &server.addr,
            health: health_badge(server.state.colour(), server.state.label()),
            details: html! {},
        }));
        servers.extend(state.filter_servers.iter().map(|server| Server {
            role: "Filter server",
            addr: &server.addr,
            health: health_badge(server.state.colour(), server.state.label()),
            details: html! {
                @if let Some(stats) = &server.stats {
                    a href="/filters" { (count(stats.filters.len() as i64, "running filter")) }
                }
            },
        }));
    }
    servers.extend(missing.iter().map(|server| Server {
        role: "Filter server",
        addr: &server.addr,
        health: badge("bad", "MISSING"),
        details: html! { "since " (text::time_or_na(server.since_ms)) },
    }));
    servers.extend(state.proxies.iter().map(|proxy| Server {
        role: "Proxy",
        addr: &proxy.report.addr,
        health: health_badge(proxy.state.colour(), proxy.health_label()),
        details: html! {
            @if !proxy.state.is_unreachable() {
                (count(proxy.report.clients, "client")) ", " (count(proxy.report.connections, "connection"))
                ", version " (proxy.report.version)
            }
        },
    }));
    let table = Table::of(&servers)
        .text("Role", |server| server.role)
        .nowrap("Address", |server| server.addr)
        .nowrap("Health", |server| &server.health)
        .text("Details", |server| &server.details);
    html! {
        @if !servers.is_empty() {
            h2 { @if state.layout == Layout::Nodes { "Proxies" } @else { "Other servers" } }
            (table)
        }
    }
}
