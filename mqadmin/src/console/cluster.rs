//! The page of the whole cluster.

use maud::{Markup, html};

use super::page::{Column, Page, badge, group_link, number, table};
use super::plot::{plot, spark};
use super::server::Site;
use crate::failure::Failure;
use crate::queries::brokers::{first_rate, number as figure};
use crate::queries::health::Health;
use crate::queries::overview::{
    BrokerState, broker_states, filter_server_states, name_server_states, size,
};
use crate::report::Colour;
use crate::text;

/// Most groups on the first page.
const GROUPS: usize = 5;

fn health_badge(colour: Option<Colour>, word: &str) -> Markup {
    let kind = match colour {
        Some(Colour::Red) => "bad",
        Some(Colour::Yellow) => "warn",
        _ => "good",
    };
    badge(kind, word)
}

fn broker_row(broker: &BrokerState) -> Vec<Markup> {
    let empty = Default::default();
    let table = broker.figures.as_ref().unwrap_or(&empty);
    let rate = |key| number(first_rate(table, key).round() as i64);
    let disk = broker.disk();
    let mut row = vec![
        html! { (broker.place.broker) },
        html! {
            (broker.role())
            @if let Some(bytes) = broker.missing { ", " a href="/replication" { (size(bytes)) " behind" } }
        },
        html! { (broker.place.addr) },
        health_badge(broker.colour(), broker.health()),
    ];
    if broker.figures.is_ok() {
        let behind = u64::try_from(figure(table, "dispatchBehindBytes")).unwrap_or(0);
        row.extend([
            html! { (rate("putTps")) },
            html! { (rate("getTransferedTps")) },
            html! {
                meter min="0" max="1" high="0.75" optimum="0" value=(format!("{disk:.3}")) {} " "
                (format!("{:.0} %", disk * 100.0))
            },
            html! { (text::size(behind)) },
            html! { (table.get("brokerVersionDesc").map_or("", String::as_str)) },
        ]);
    }
    row
}

pub(super) async fn overview(site: &Site) -> Result<Page, Failure> {
    let cx = &site.cx;
    let brokers = broker_states(cx).await?;
    let name_servers = name_server_states(cx).await;
    let filter_servers = filter_server_states(cx).await;
    let notice = |addr: &str, state: &Health| Some(format!("{addr}: {}", state.reason()?));
    let mut notices: Vec<String> = brokers.iter().filter_map(BrokerState::notice).collect();
    notices.extend(
        name_servers
            .iter()
            .filter_map(|(addr, state)| notice(addr, state)),
    );
    notices.extend(
        filter_servers
            .iter()
            .filter_map(|one| notice(&one.addr, &one.state)),
    );
    let samples = site.samples.borrow();
    notices.extend(samples.outdated_notice());
    let lines = [
        ("in", "", &samples.incoming),
        ("out", "second", &samples.outgoing),
    ];
    let furthest = samples.groups.furthest(GROUPS);
    let columns = [
        Column::Text("Broker"),
        Column::Text("Role"),
        Column::Whole("Address"),
        Column::Text("Health"),
        Column::Number("In/s"),
        Column::Number("Out/s"),
        Column::Number("Disk"),
        Column::Number("Not dispatched"),
        Column::Text("Version"),
    ];
    let mut clusters: Vec<&str> = brokers
        .iter()
        .map(|broker| &*broker.place.cluster)
        .collect();
    clusters.dedup();
    let body = html! {
        (plot("Messages per second", &samples.times, &lines))
        @for cluster in clusters {
            h2 { "Brokers of " (cluster) }
            (table(&columns, brokers.iter().filter(|broker| broker.place.cluster == cluster).map(broker_row)))
        }
        h2 { "Other servers" }
        (table(&[Column::Text("Role"), Column::Text("Address"), Column::Text("Health")],
            name_servers.iter().map(|(server, state)| vec![
                html! { "name server" },
                html! { (server) },
                health_badge(state.colour(), state.word()),
            ])
            .chain(filter_servers.iter().map(|one| vec![
                html! { a href="/filters" { "filter server" } },
                html! { (one.addr) },
                health_badge(one.state.colour(), one.state.word()),
            ]))))
        h2 { "Groups furthest behind" }
        @if furthest.is_empty() { p { "No group is behind." } } @else {
            (table(&[Column::Text("Group"), Column::Number("Behind"), Column::Text("Last hour")],
                furthest.into_iter().map(|(group, behind, series)| vec![
                    group_link(group),
                    html! { (number(behind)) },
                    spark(&samples.times, Some(series)),
                ])))
        }
        p { a href="/diagnosis" { "Diagnose the cluster" } }
    };
    Ok(Page::new("/", "Cluster", body).notices(notices))
}
