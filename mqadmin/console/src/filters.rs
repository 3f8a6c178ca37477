//! The pages of message filters: the deployed versions, their attachments, and the filters running in filter servers.

use maud::{Markup, Render, html};
use minimq_client::admin::ClusterFilters;
use minimq_ops::failure::Failure;
use minimq_ops::output::text;
use minimq_ops::queries::answers::is_unsupported_request;
use minimq_ops::queries::filter_deploy::{
    Attachment, attachments, broker_error_lines, parameters_text, versions,
};
use minimq_ops::queries::overview::{filter_servers, size};
use minimq_protocol::body::{FilterNote, FilterStats};

use super::page::{
    Fields, Page, Table, badge, count, definition_list, empty, group_link, number, page_url,
    paginate, paginate_section, time, topic_link,
};
use super::site::Site;

const ATTACHMENTS_PARAM: &str = "attachments";
const VERSIONS_PARAM: &str = "versions";
/// The query parameters that hold the page numbers of attachments, versions and running filters.
const PAGE_PARAMS: [&str; 3] = [ATTACHMENTS_PARAM, VERSIONS_PARAM, "page"];

fn attachments_table(attached: &[Attachment]) -> Table<'_, Attachment> {
    Table::of(attached)
        .text("Group", |row| group_link(&row.totals.attachment.group))
        .text("Topic", |row| topic_link(&row.totals.attachment.topic))
        .text("Filter", |row| {
            let mismatches = &row.totals.mismatches;
            let attachment = &row.totals.attachment;
            let link = page_url("/filter", &[("group", &attachment.group), ("topic", &attachment.topic)]);
            html! {
                a href=(link) { (attachment.filter()) }
                @for sentence in mismatches.descriptions() { br; (badge("bad", "mismatch")) " " bdi { (sentence) } }
            }
        })
        .text("Parameters", |row| {
            html! { bdi { (parameters_text(&row.totals.attachment)) } }
        })
        .nowrap("On an error", |row| &row.totals.attachment.on_error)
        .number("Kept", |row| row.totals.kept)
        .number("Dropped", |row| row.totals.dropped)
        .right_aligned("Failed", |row| match row.totals.failed {
            ..=0 => html! { "0" },
            failed => badge("bad", &number(failed)),
        })
        .text("Brokers", |row| row.brokers.join(", "))
}

pub(super) fn group_section(attached: &[Attachment]) -> Markup {
    html! {
        @if !attached.is_empty() {
            h2 #filters { "Filters" }
            p { "The group gets only the messages that these filters keep." }
            (attachments_table(attached))
        }
    }
}

fn deployed_section(filters: &ClusterFilters, fields: &Fields) -> Markup {
    let (attached, versions) = (attachments(filters), versions(filters));
    let (attached, attachment_page_links) = paginate_section(
        Some(ATTACHMENTS_PARAM),
        &attached,
        fields,
        "/filters",
        &PAGE_PARAMS,
    );
    let (versions, version_page_links) = paginate_section(
        Some(VERSIONS_PARAM),
        &versions,
        fields,
        "/filters",
        &PAGE_PARAMS,
    );
    let versions_table = Table::of(versions)
        .text("Filter", |row| {
            format!("{}@{}", row.version.name, row.version.version)
        })
        .nowrap("Deployed", |row| time(row.version.deployed_timestamp))
        .right_aligned("Size", |row| text::size(row.version.size as u64))
        .nowrap("Hash", |row| {
            html! { code { (format!("{:.12}", row.version.hash)) } }
        })
        .text("Brokers", |row| row.brokers.join(", "))
        .text("Used by", |row| row.used_by.join(", "));
    html! {
        h2 id=(ATTACHMENTS_PARAM) { "Attached to groups" }
        @if attached.is_empty() {
            p.empty {
                "No group has a deployed filter. " code { "mqadmin filter attach" } " attaches a filter to a group."
            }
        } @else { (attachments_table(attached)) }
        (attachment_page_links)
        h2 id=(VERSIONS_PARAM) { "Versions" }
        @if versions.is_empty() {
            p.empty { "No filter is deployed. " code { "mqadmin filter deploy" } " deploys a module." }
        } @else { (versions_table) }
        (version_page_links)
    }
}

fn log_entries(heading: &str, notes: &[FilterNote]) -> Markup {
    let newest_first = Vec::from_iter(notes.iter().rev());
    let table = Table::of(&newest_first)
        .nowrap("Time", |entry| time(entry.timestamp))
        .text("Text", |entry| html! { bdi { (entry.text) } });
    html! {
        h2 { (heading) }
        @if notes.is_empty() { (empty("None.")) } @else { (table) }
    }
}

/// The page of one attachment. If brokers disagree about it, each variant gets its own section.
pub(super) async fn attachment_page(site: &Site, fields: &Fields) -> Result<Page, Failure> {
    let (group, topic) = (fields.required("group")?, fields.required("topic")?);
    let filters = site.cx.admin.deployed_filters().await?;
    let mut found = attachments(&filters);
    found
        .retain(|row| row.totals.attachment.group == group && row.totals.attachment.topic == topic);
    if found.is_empty() {
        return Err(Failure::NotFound(format!(
            "group {group} has no deployed filter for topic {topic}"
        )));
    }
    for row in &mut found {
        row.fetch_logs(&site.cx, &filters).await?;
    }
    let table = attachments_table(&found);
    let body = html! {
        @for (at, row) in found.iter().enumerate() {
            (definition_list(table.row(at).chain([("Attached", time(row.totals.attachment.attached_timestamp))])))
            (log_entries("Last failures", &row.totals.failures))
            (log_entries("Log", &row.totals.log))
        }
        p.dim { "Each master counts from the attachment, or from its own start." }
    };
    Ok(
        Page::new("/filters", format!("Filter of {group} for {topic}"), body)
            .notices(broker_error_lines(&filters.missed)),
    )
}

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
        .right_aligned("Kept", |(_, filter)| {
            let share = filter.matched as f64 / (filter.received.max(1) as f64);
            html! { (number(filter.matched)) " " meter min="0" max="1" value=(format!("{share:.3}")) {} }
        })
        .number("Dropped", |(_, filter)| filter.dropped)
        .number("Failed", |(_, filter)| filter.failed)
        .right_aligned("Median, µs", |(_, filter)| micros(filter.p50_nanos))
        .right_aligned("99 %, µs", |(_, filter)| micros(filter.p99_nanos))
        .right_aligned("Memory", |(_, filter)| size(filter.memory))
        .text("Module", |(server, filter)| {
            html! { (filter.class_name) br; span.dim { (server) } }
        })
}

pub(super) async fn list_page(site: &Site, fields: &Fields) -> Result<Page, Failure> {
    let cx = &site.cx;
    let servers = filter_servers(cx).await?;
    let answers = cx
        .map_concurrently(&servers, |addr| cx.admin.filter_stats(addr))
        .await;
    let (mut running, mut notices) = (Vec::new(), Vec::new());
    for (server, answer) in servers.iter().zip(&answers) {
        match answer {
            Ok(stats) => running.extend(stats.filters.iter().map(|filter| (server, filter))),
            Err(error) => notices.push(Failure::describe_error_at(server, error)),
        }
    }
    let (shown, page_links) = paginate(&running, fields, "/filters", &PAGE_PARAMS);
    let deployed = match cx.admin.deployed_filters().await {
        Ok(filters) => {
            notices.extend(broker_error_lines(&filters.missed));
            deployed_section(&filters, fields)
        }
        Err(error) => {
            notices
                .extend((!is_unsupported_request(&error)).then(|| Failure::from(error).describe()));
            Markup::default()
        }
    };
    let body = html! {
        (deployed)
        h2 { "Running" }
        p {
            "Deployed filters, and those that consumers upload, run in "
            (count(servers.len() as i64, "filter server")) "."
        }
        @if running.is_empty() {
            p.empty { "No consumer has uploaded a filter, and no deployed one has run in the last minute." }
        } @else { (running_table(shown)) }
        (page_links)
    };
    Ok(Page::new("/filters", "Filters", body).notices(notices))
}
