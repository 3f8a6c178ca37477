//! The web console's page of a message's trace: who sent the message and who consumed it.

use maud::{Markup, html};
use minimq_client::admin::MessageTrace;
use minimq_ops::failure::{Failure, FailureKind};
use minimq_ops::options::period::TimeRange;
use minimq_ops::output::text;
use minimq_ops::queries::traces::{MAX_TRACES, TRACE_TOPIC, trace_of};

use super::page::{Fields, Page, Table, badge, group_link, page_url, paginate};
use super::search_form::{input, search_form};
use super::site::Site;

/// A send or a consumption.
struct Step {
    time: i64,
    description: String,
    group: Markup,
    client: String,
    duration_ms: Option<i64>,
    result: Markup,
}

fn steps_of(trace: &MessageTrace) -> Vec<Step> {
    let result_badge = |success| match success {
        true => badge("good", "success"),
        false => badge("bad", "failed"),
    };
    let sends = trace.sends.iter().map(|event| Step {
        time: event.time,
        description: format!("sent to {}", event.store_host),
        group: html! { (event.group) },
        client: event.client_host.clone(),
        duration_ms: Some(event.cost_ms),
        result: result_badge(event.success),
    });
    let consumptions = trace.consumptions.iter().map(|event| Step {
        time: event.time,
        description: format!("consumed, attempt {}", i64::from(event.retries) + 1),
        group: group_link(&event.group),
        client: event.client_host.clone(),
        duration_ms: event.cost_ms,
        result: match event.cost_ms {
            Some(_) => result_badge(event.success),
            None => badge("warn", "no end is recorded"),
        },
    });
    sends.chain(consumptions).collect()
}

pub(super) async fn page(site: &Site, query: &Fields) -> Result<Page, Failure> {
    let (topic, id) = (query.required("topic")?, query.required("id")?);
    let trace_topic = query.required("traces").unwrap_or(TRACE_TOPIC);
    let rows = match trace_of(&site.cx, trace_topic, id, TimeRange::default(), MAX_TRACES).await {
        Ok(trace) => steps_of(&trace),
        // The trace topic does not exist, or has no record of this message.
        Err(failure) if failure.kind() == FailureKind::NotFound => Vec::new(),
        Err(failure) => return Err(failure),
    };
    let (rows, page_links) = paginate(&rows, query, "/trace", &["topic", "id", "traces"]);
    let table = Table::of(rows)
        .nowrap("Time", |step| text::time(step.time))
        .text("Step", |step| &step.description)
        .text("Group", |step| &step.group)
        .text("Client", |step| &step.client)
        .number("Duration, ms", |step| step.duration_ms)
        .text("Result", |step| &step.result);
    let body = html! {
        p { "Message " a href=(page_url("/message", &[("topic", topic), ("id", id)])) { (id) } }
        (search_form("/trace", query, &["topic", "id"], &[input("traces", "Trace topic", TRACE_TOPIC)], html! {}))
        @if rows.is_empty() {
            p.empty {
                "No trace found. Producers and consumers write traces only if tracing is enabled, and a broker needs "
                code { "traceTopicEnable=true" } "."
            }
        } @else { (table) }
        (page_links)
    };
    let tab = "/topics";
    Ok(Page::new(tab, "Trace of a message", body))
}
