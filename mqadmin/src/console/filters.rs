//! The pages of filters: the deployed ones with their attachments, and those that filter servers run.

use maud::{Markup, Render, html};
use minimq_client::admin::ClusterFilters;
use minimq_protocol::body::{FilterNote, FilterStats};

use super::page::{
    Fields, Page, Table, address, badge, count, empty, facts, group_link, number, part, part_below,
    time, topic_link,
};
use super::site::Site;
use crate::failure::Failure;
use crate::output::text;
use crate::queries::answers::is_foreign;
use crate::queries::filter_deploy::{Attachment, attachments, missed, parameters_text, versions};
use crate::queries::overview::{filter_servers, size};

/// The fields that select a part of each list.
const PARTS: [&str; 3] = ["attachments", "versions", "page"];

fn attachments_table(attached: &[Attachment]) -> Table<'_, Attachment> {
    Table::of(attached)
        .text("Group", |one| group_link(&one.sums.attachment.group))
        .text("Topic", |one| topic_link(&one.sums.attachment.topic))
        .text("Filter", |one| {
let mismatches = &one.sums.mismatches;
            let one = &one.sums.attachment;
            let link = address("/filter", &[("group", &one.group), ("topic", &one.topic)]);
            html! {
                a href=(link) { (one.filter()) }
                @for sentence in mismatches.sentences() { br; (badge("bad", "mismatch")) " " bdi { (sentence) } }
            }
        })
        .text("Parameters", |one| {
            html! { bdi { (parameters_text(&one.sums.attachment)) } }
        })
        .whole("On an error", |one| &one.sums.attachment.on_error)
        .number("Kept", |one| one.sums.kept)
        .number("Dropped", |one| one.sums.dropped)
        .right("Failed", |one| match one.sums.failed {
            ..=0 => html! { "0" },
            failed => badge("bad", &number(failed)),
        })
        .text("Brokers", |one| one.brokers.join(", "))
}

/// The section of a group's page.
pub(super) fn of_group(attached: &[Attachment]) -> Markup {
    html! {
        @if !attached.is_empty() {
            h2 #filters { "Filters" }
            p { "The group gets only the messages that these filters keep." }
            (attachments_table(attached))
        }
    }
}

fn deployed(all: &ClusterFilters, fields: &Fields) -> Markup {
    let (attached, versions) = (attachments(all), versions(all));
    let (attached, more_attached) =
        part_below(Some(PARTS[0]), &attached, fields, "/filters", &PARTS);
    let (versions, more_versions) =
        part_below(Some(PARTS[1]), &versions, fields, "/filters", &PARTS);
    let versions_table = Table::of(versions)
        .text("Filter", |one| {
            format!("{}@{}", one.version.name, one.version.version)
        })
        .whole("Deployed", |one| time(one.version.deployed_timestamp))
        .right("Size", |one| text::size(one.version.size as u64))
        .whole("Hash", |one| {
            html! { code { (format!("{:.12}", one.version.hash)) } }
        })
        .text("Brokers", |one| one.brokers.join(", "))
        .text("Used by", |one| one.users.join(", "));
    html! {
        h2 id=(PARTS[0]) { "Attached to groups" }
        @if attached.is_empty() {
            p.empty { "No group has a deployed filter. " code { "mqadmin filter attach" } " attaches a filter to a group." }
        } @else { (attachments_table(attached)) }
        (more_attached)
        h2 id=(PARTS[1]) { "Versions" }
        @if versions.is_empty() {
            p.empty { "No filter is deployed. " code { "mqadmin filter deploy" } " deploys a module." }
        } @else { (versions_table) }
        (more_versions)
    }
}

fn notes(heading: &str, notes: &[FilterNote]) -> Markup {
    let newest_first = Vec::from_iter(notes.iter().rev());
    let table = Table::of(&newest_first)
        .whole("Time", |note| time(note.timestamp))
        .text("Text", |note| html! { bdi { (note.text) } });
    html! {
        h2 { (heading) }
        @if notes.is_empty() { (empty("None.")) } @else { (table) }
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
    let table = attachments_table(&found);
    let body = html! {
        @for (at, one) in found.iter().enumerate() {
            (facts(table.row(at).chain([("Attached", time(one.sums.attachment.attached_timestamp))])))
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

/// Each filter comes with the address of its server.
fn running_table(filters: &[(&String, &FilterStats)]) -> impl Render {
    let micros = |nanos: i64| format!("{:.1}", nanos as f64 / 1e3);
    Table::of(filters)
        .text("Topic", |(_, filter)| topic_link(&filter.topic))
        .text("Group", |(_, filter)| group_link(&filter.consumer_group))
        .text("State", |(_, filter)| {
            html! {
                @if filter.state == "active" { (badge("good", "active")) } @else { (badge("bad", &filter.state)) }
                @if let Some(error) = &filter.last_error { br; (error) }
            }
        })
        .number("Checked", |(_, filter)| filter.received)
        .right("Kept", |(_, filter)| {
            let share = filter.matched as f64 / (filter.received.max(1) as f64);
            html! { (number(filter.matched)) " " meter min="0" max="1" value=(format!("{share:.3}")) {} }
        })
        .number("Dropped", |(_, filter)| filter.dropped)
        .number("Failed", |(_, filter)| filter.failed)
        .right("Median, µs", |(_, filter)| micros(filter.p50_nanos))
        .right("99 %, µs", |(_, filter)| micros(filter.p99_nanos))
        .right("Memory", |(_, filter)| size(filter.memory))
        .text("Module", |(server, filter)| {
            html! { (filter.class_name) br; span.dim { (server) } }
        })
}

pub(super) async fn filters(site: &Site, fields: &Fields) -> Result<Page, Failure> {
    let cx = &site.cx;
    let servers = filter_servers(cx).await?;
    let answers = cx.all(&servers, |addr| cx.admin.filter_stats(addr)).await;
    let (mut all, mut notices) = (Vec::new(), Vec::new());
    for (server, answer) in servers.iter().zip(&answers) {
        match answer {
            Ok(stats) => all.extend(stats.filters.iter().map(|filter| (server, filter))),
            Err(error) => notices.push(Failure::describe_error_at(server, error)),
        }
    }
    let (shown, others) = part(&all, fields, "/filters", &PARTS);
    let deployed = match cx.admin.deployed_filters().await {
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
        } @else { (running_table(shown)) }
        (others)
    };
    Ok(Page::new("/filters", "Filters", body).notices(notices))
}
