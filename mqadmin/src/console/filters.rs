//! The pages of filters: the deployed ones with their attachments, and those that filter servers run.

use std::collections::BTreeSet;

use maud::{Markup, html};
use minimq_client::Error;
use minimq_client::admin::ClusterFilters;
use minimq_protocol::body::{FilterNote, FilterServerStats, FilterStats};

use super::page::{
    Column, Fields, Page, address, badge, count, empty, facts, group_link, number, part,
    part_below, table, time, topic_link,
};
use super::site::Site;
use crate::context::Context;
use crate::failure::Failure;
use crate::queries::answers::is_foreign;
use crate::queries::filter_deploy::{Attachment, attachments, missed, parameters_text, versions};
use crate::text;

/// The fields that select a part of each list.
const PARTS: [&str; 3] = ["attachments", "versions", "page"];

const ATTACHMENT: [Column; 9] = [
    Column::Text("Group"),
    Column::Text("Topic"),
    Column::Text("Filter"),
    Column::Text("Parameters"),
    Column::Whole("On an error"),
    Column::Number("Kept"),
    Column::Number("Dropped"),
    Column::Number("Failed"),
    Column::Text("Brokers"),
];

fn attachment_row(Attachment { sums, brokers }: &Attachment) -> Vec<Markup> {
    let one = &sums.attachment;
    vec![
        group_link(&one.group),
        topic_link(&one.topic),
        html! { a href=(address("/filter", &[("group", &one.group), ("topic", &one.topic)])) { (one.filter()) } },
        html! { bdi { (parameters_text(one)) } },
        html! { (one.on_error) },
        html! { (number(sums.kept)) },
        html! { (number(sums.dropped)) },
        html! { @if sums.failed > 0 { (badge("bad", &number(sums.failed))) } @else { "0" } },
        html! { (brokers.join(", ")) },
    ]
}

/// The section of a group's page.
pub(super) fn of_group(attached: &[Attachment]) -> Markup {
    html! {
        @if !attached.is_empty() {
            h2 #filters { "Filters" }
            p { "The group gets only the messages that these filters keep." }
            (table(&ATTACHMENT, attached.iter().map(attachment_row)))
        }
    }
}

fn deployed(all: &ClusterFilters, fields: &Fields) -> Markup {
    let (attached, versions) = (attachments(all), versions(all));
    let (attached, more_attached) =
        part_below(Some(PARTS[0]), &attached, fields, "/filters", &PARTS);
    let (versions, more_versions) =
        part_below(Some(PARTS[1]), &versions, fields, "/filters", &PARTS);
    let version_columns = [
        Column::Text("Filter"),
        Column::Whole("Deployed"),
        Column::Number("Size"),
        Column::Whole("Hash"),
        Column::Text("Brokers"),
        Column::Text("Used by"),
    ];
    let version_rows = versions.iter().map(|one| {
        vec![
            html! { (one.version.name) "@" (one.version.version) },
            time(one.version.deployed_timestamp),
            html! { (text::size(one.version.size as u64)) },
            html! { code { (format!("{:.12}", one.version.hash)) } },
            html! { (one.brokers.join(", ")) },
            html! { (one.users.join(", ")) },
        ]
    });
    html! {
        h2 id=(PARTS[0]) { "Attached to groups" }
        @if attached.is_empty() {
            p.empty { "No group has a deployed filter. " code { "mqadmin filter attach" } " attaches a filter to a group." }
        } @else { (table(&ATTACHMENT, attached.iter().map(attachment_row))) }
        (more_attached)
        h2 id=(PARTS[1]) { "Versions" }
        @if versions.is_empty() {
            p.empty { "No filter is deployed. " code { "mqadmin filter deploy" } " deploys a module." }
        } @else { (table(&version_columns, version_rows)) }
        (more_versions)
    }
}

fn notes(heading: &str, notes: &[FilterNote]) -> Markup {
    let rows = notes
        .iter()
        .rev()
        .map(|note| vec![time(note.timestamp), html! { bdi { (note.text) } }]);
    html! {
        h2 { (heading) }
        @if notes.is_empty() { (empty("None.")) } @else { (table(&[Column::Whole("Time"), Column::Text("Text")], rows)) }
    }
}

/// The page of one attachment. Brokers that differ have a section each.
pub(super) async fn attachment(site: &Site, fields: &Fields) -> Result<Page, Failure> {
    let (group, topic) = (fields.must("group")?, fields.must("topic")?);
    let all = site.cx.admin.deployed_filters().await?;
    let mut found = attachments(&all);
    found.retain(|one| one.sums.attachment.group == group && one.sums.attachment.topic == topic);
    if found.is_empty() {
        return Err(Failure::NotFound(format!(
            "group {group} has no deployed filter for topic {topic}"
        )));
    }
    for one in &mut found {
        one.add_notes(&site.cx, &all).await?;
    }
    let names = ATTACHMENT.map(|column| column.parts().0);
    let body = html! {
        @for one in &found {
            (facts(names.into_iter().zip(attachment_row(one)).chain([("Attached", time(one.sums.attachment.attached_timestamp))])))
            (notes("Last failures", &one.sums.failures))
            (notes("Log", &one.sums.log))
        }
        p.dim { "Each master counts from the attachment, or from its own start." }
    };
    Ok(
        Page::new("/filters", format!("Filter of {group} for {topic}"), body)
            .notices(missed(&all.missed)),
    )
}

fn filter_row(server: &str, filter: &FilterStats) -> Vec<Markup> {
    let share = filter.matched as f64 / (filter.received.max(1) as f64);
    vec![
        topic_link(&filter.topic),
        group_link(&filter.consumer_group),
        html! {
            @if filter.state == "active" { (badge("good", "active")) } @else { (badge("bad", &filter.state)) }
            @if let Some(error) = &filter.last_error { br; (error) }
        },
        html! { (number(filter.received)) },
        html! {
            (number(filter.matched)) " "
            meter min="0" max="1" value=(format!("{share:.3}")) {}
        },
        html! { (number(filter.dropped)) },
        html! { (number(filter.failed)) },
        html! { (format!("{:.1}", filter.p50_nanos as f64 / 1e3)) },
        html! { (format!("{:.1}", filter.p99_nanos as f64 / 1e3)) },
        html! { (text::size(u64::try_from(filter.memory).unwrap_or(0))) },
        html! { (filter.class_name) br; span.dim { (server) } },
    ]
}

/// The filter servers, each with its figures or the error.
async fn filter_servers(
    cx: &Context,
) -> Result<Vec<(String, Result<FilterServerStats, Error>)>, Failure> {
    let found = cx.admin.filter_servers().await?;
    let servers = BTreeSet::from_iter(found.into_values().flatten());
    let servers = Vec::from_iter(servers);
    let answers = cx
        .all(&servers, |server| cx.admin.filter_stats(server))
        .await;
    Ok(servers.into_iter().zip(answers).collect())
}

pub(super) async fn filters(site: &Site, fields: &Fields) -> Result<Page, Failure> {
    let servers = filter_servers(&site.cx).await?;
    let (mut all, mut notices) = (Vec::new(), Vec::new());
    for (server, answer) in &servers {
        match answer {
            Ok(stats) => all.extend(stats.filters.iter().map(|filter| (server, filter))),
            Err(error) => notices.push(Failure::describe_error_at(server, error)),
        }
    }
    let (shown, others) = part(&all, fields, "/filters", &PARTS);
    let rows = shown
        .iter()
        .map(|(server, filter)| filter_row(server, filter));
    let columns = [
        Column::Text("Topic"),
        Column::Text("Group"),
        Column::Text("State"),
        Column::Number("Checked"),
        Column::Number("Kept"),
        Column::Number("Dropped"),
        Column::Number("Failed"),
        Column::Number("Median, µs"),
        Column::Number("99 %, µs"),
        Column::Number("Memory"),
        Column::Text("Module"),
    ];
    let deployed = match site.cx.admin.deployed_filters().await {
        Ok(all) => {
            notices.extend(missed(&all.missed));
            deployed(&all, fields)
        }
        Err(error) => {
            notices.extend((!is_foreign(&error)).then(|| Failure::from(error).describe()));
            Markup::default()
        }
    };
    let body = html! {
        (deployed)
        h2 { "Running" }
        p { "Deployed filters, and those that consumers upload, run in " (count(servers.len() as i64, "filter server")) "." }
        @if all.is_empty() {
            p.empty { "No consumer has uploaded a filter, and no deployed one has run in the last minute." }
        } @else { (table(&columns, rows)) }
        (others)
    };
    Ok(Page::new("/filters", "Filters", body).notices(notices))
}
