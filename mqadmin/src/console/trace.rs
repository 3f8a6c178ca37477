//! The page of a message's trace: who sent it and who consumed it.

use maud::{Markup, html};
use minimq_client::admin::MessageTrace;

use super::page::{Column, Fields, Page, address, badge, group_link, number, part, table};
use super::search_form::{input, search_form};
use super::site::Site;
use crate::failure::{Failure, FailureKind};
use crate::period::TimeRange;
use crate::queries::traces::{MAX_TRACES, TRACE_TOPIC, trace_of};
use crate::text;

fn rows(trace: &MessageTrace) -> Vec<Vec<Markup>> {
    let result = |success| match success {
        true => badge("good", "success"),
        false => badge("bad", "failed"),
    };
    let sends = trace.sends.iter().map(|one| {
        vec![
            html! { (text::time(one.time)) },
            html! { "sent to " (one.store_host) },
            html! { (one.group) },
            html! { (one.client_host) },
            html! { (number(one.cost_ms)) },
            result(one.success),
        ]
    });
    let consumptions = trace.consumptions.iter().map(|one| {
        let has_ended = one.cost_ms >= 0;
        vec![
            html! { (text::time(one.time)) },
            html! { "consumed, attempt " (i64::from(one.retries) + 1) },
            group_link(&one.group),
            html! { (one.client_host) },
            html! { @if has_ended { (number(one.cost_ms)) } },
            html! { @if has_ended { (result(one.success)) } @else { (badge("warn", "no end is recorded")) } },
        ]
    });
    sends.chain(consumptions).collect()
}

pub(super) async fn page(site: &Site, fields: &Fields) -> Result<Page, Failure> {
    let (topic, id) = (fields.must("topic")?, fields.must("id")?);
    let traces = fields.must("traces").unwrap_or(TRACE_TOPIC);
    let rows = match trace_of(&site.cx, traces, id, TimeRange::default(), MAX_TRACES).await {
        Ok(trace) => rows(&trace),
        // The topic of traces does not exist, or has none of this message.
        Err(failure) if failure.kind() == FailureKind::NotFound => Vec::new(),
        Err(failure) => return Err(failure),
    };
    let (rows, others) = part(&rows, fields, "/trace", &["topic", "id", "traces"]);
    let columns = [
        Column::Whole("Time"),
        Column::Text("Step"),
        Column::Text("Group"),
        Column::Text("Client"),
        Column::Number("Duration, ms"),
        Column::Text("Result"),
    ];
    let body = html! {
        p { "Message " a href=(address("/message", &[("topic", topic), ("id", id)])) { (id) } }
        (search_form("/trace", fields, &["topic", "id"], &[input("traces", "Trace topic", TRACE_TOPIC)], html! {}))
        @if rows.is_empty() {
            p.empty { "No trace found. Producers and consumers write traces only if tracing is enabled, and a broker needs "
                code { "traceTopicEnable=true" } "." }
        } @else { (table(&columns, rows.iter().cloned())) }
        (others)
    };
    Ok(Page::new("/topics", "Trace of a message", body))
}
