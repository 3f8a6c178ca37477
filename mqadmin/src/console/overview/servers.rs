//! The servers of all roles, with their health.

use maud::{Markup, html};

use crate::console::page::{Column, badge, count, number, table};
use crate::console::roster::{Pool, Roster};
use crate::context::Context;
use crate::queries::brokers::{first_rate, number as figure, version};
use crate::queries::health::Health;
use crate::queries::overview::{BrokerState, filter_server_states, name_server_states, size};
use crate::queries::proxies::proxy_states;
use crate::report::Colour;
use crate::text;

/// A name server, a proxy, a filter server, or a broker that is missing.
pub(super) struct Server {
    pub(super) role: String,
    pub(super) addr: String,
    pub(super) state: Health,
    /// The state in one word.
    word: &'static str,
    details: Markup,
}

impl Server {
    fn new(role: &str, addr: String, state: Health, details: Markup) -> Self {
        Self {
            role: role.to_owned(),
            addr,
            word: state.word(),
            state,
            details,
        }
    }

    fn row(&self) -> Vec<Markup> {
        vec![
            html! { (self.role) },
            html! { (self.addr) },
            health_badge(self.state.colour(), self.word),
            self.details.clone(),
        ]
    }
}

/// The name servers, and the proxies and filter servers that they know.
pub(super) async fn registered(cx: &Context) -> Vec<Server> {
    let (name_servers, proxies, filter_servers) = tokio::join!(
        name_server_states(cx),
        proxy_states(cx),
        filter_server_states(cx)
    );
    let mut servers = Vec::new();
    for (addr, state) in name_servers {
        servers.push(Server::new("Name server", addr, state, html! {}));
    }
    for proxy in proxies {
        let word = proxy.health();
        let details = html! {
            @if !proxy.state.is_away() {
                (count(proxy.clients, "client")) ", " (count(proxy.connections, "connection")) ", version " (proxy.version)
            }
        };
        servers.push(Server {
            word,
            ..Server::new("Proxy", proxy.addr, proxy.state, details)
        });
    }
    for one in filter_servers {
        let details = html! {
            @if let Some(stats) = &one.stats { a href="/filters" { (count(stats.filters.len() as i64, "running filter")) } }
        };
        servers.push(Server::new("Filter server", one.addr, one.state, details));
    }
    servers
}

/// The servers that the name servers knew earlier.
pub(super) fn missing(roster: &Roster) -> Vec<Server> {
    let servers = roster.missing().map(|(pool, addr, since_ms)| Server {
        role: match pool {
            Pool::BrokerSet(name) => format!("Broker {name}"),
            Pool::FilterServers => "Filter server".to_owned(),
        },
        addr: addr.to_owned(),
        state: Health::Away("the name servers no longer list it".to_owned()),
        word: "MISSING",
        details: html! { "since " (text::time_or_na(since_ms)) },
    });
    servers.collect()
}

fn health_badge(colour: Option<Colour>, word: &str) -> Markup {
    let kind = match colour {
        Some(Colour::Red) => "bad",
        Some(Colour::Yellow) => "warn",
        _ => "good",
    };
    badge(kind, word)
}

fn broker_row(broker: &BrokerState) -> Vec<Markup> {
    let mut row = vec![
        html! { (broker.place.broker) },
        html! {
            (broker.role())
            @if let Some(bytes) = broker.missing { ", " a href="/replication" { (size(bytes)) " behind" } }
        },
        html! { (broker.place.addr) },
        health_badge(broker.colour(), broker.health()),
    ];
    if let Ok(figures) = &broker.figures {
        let rate = |key| number(first_rate(figures, key).round() as i64);
        let disk = broker.disk();
        row.extend([
            html! { (rate("putTps")) },
            html! { (rate("getTransferedTps")) },
            html! {
                meter min="0" max="1" high=(crate::queries::disk::HIGH) optimum="0" value=(format!("{disk:.3}")) {} " "
                (format!("{:.0} %", disk * 100.0))
            },
            html! { (size(figure(figures, "dispatchBehindBytes"))) },
            html! { (version(figures)) },
        ]);
    }
    row
}

pub(super) fn tables(brokers: &[BrokerState], others: &[Server]) -> Markup {
    let broker_columns = [
        Column::Text("Broker"),
        Column::Text("Role"),
        Column::Whole("Address"),
        Column::Whole("Health"),
        Column::Number("In/s"),
        Column::Number("Out/s"),
        Column::Number("Disk"),
        Column::Number("Not dispatched"),
        Column::Text("Version"),
    ];
    let other_columns = [
        Column::Text("Role"),
        Column::Whole("Address"),
        Column::Whole("Health"),
        Column::Text("Details"),
    ];
    html! {
        @for cluster in brokers.chunk_by(|a, b| a.place.cluster == b.place.cluster) {
            @if let Some(first) = cluster.first() { h2 { "Brokers of " (first.place.cluster) } }
            (table(&broker_columns, cluster.iter().map(broker_row)))
        }
        h2 { "Other servers" }
        (table(&other_columns, others.iter().map(Server::row)))
    }
}
