//! The search through a topic's queues for the list of messages, and the live tail. Pages have no scripts, so both go on by
//! having the browser load the next address.

use std::time::{Duration, Instant};

use maud::{Markup, html};

use super::message_list::{MESSAGES_PER_PAGE, MessageRow, SearchResults, table_of};
use super::page::{Fields, MAX_WAIT, Page, count, empty, number, page_url, topic_link};
use super::prose::problem;
use super::site::Site;
use crate::failure::{Failure, FailureKind};
use crate::options::values::integer;
use crate::queries::search::{Found, Search, Stop, readable};
use crate::queries::selection::{Content, Selection};
use crate::queries::where_filter::WhereFilter;

/// Most messages that a search examines, unless its form says otherwise.
pub(super) const LIMIT: i64 = 1_000_000;
/// A search shows its progress this many times before its limit, and also after this time.
const STEPS: i64 = 10;
const STEP_TIME: Duration = Duration::from_secs(3);
/// Most queues that are searched together. The address of the next page has an offset for each.
const MAX_QUEUES: usize = 1024;
/// The live tail examines this many messages, at this interval in seconds.
const TAIL_LIMIT: i64 = 10_000;
const TAIL_INTERVAL: u32 = 2;
/// The number of messages on a topic's page.
const NEWEST: usize = 5;
/// The query fields that select messages, other than by time.
const LIVE: [&str; 7] = ["topic", "broker", "queue", "tag", "sql", "where", "text"];

pub(super) fn selection(fields: &Fields) -> Result<Selection, Failure> {
    let condition = fields.optional("where").map(str::parse::<WhereFilter>);
    let content = Content {
        condition: condition
            .transpose()
            .map_err(|wrong| Failure::Usage(format!("the expression {}", wrong.0)))?,
        tags: fields.get("tag").to_owned(),
        sql: fields.optional("sql").map(str::to_owned),
        text: Some(fields.verbatim("text").into()),
    };
    Selection::new(&fields.period("since", "before")?, &content)
}

/// An address with the selection of this page, other than by time, and more fields.
pub(super) fn with_selection(path: &str, fields: &Fields, more: &[(&str, &str)]) -> String {
    let kept = LIVE.map(|name| (name, fields.verbatim(name)));
    page_url(path, &[&kept, more].concat())
}

async fn step(
    site: &Site,
    fields: &Fields,
    max: usize,
    limit: i64,
) -> Result<Found<MessageRow>, Failure> {
    let selection = selection(fields)?;
    let broker = fields.get("broker");
    let id = fields.parse_optional("queue", integer::<i32>)?;
    let mut queues = readable(&site.cx, fields.required("topic")?).await?;
    queues.retain(|one| {
        (broker.is_empty() || one.broker_name == broker) && id.is_none_or(|id| one.queue_id == id)
    });
    let notice = (queues.len() > MAX_QUEUES).then(|| {
        format!(
            "This page shows messages of {MAX_QUEUES} queues out of {}. The topic's page has a link for each queue.",
            queues.len()
        )
    });
    queues.truncate(MAX_QUEUES);
    let search = Search {
        queues: &queues,
        selection: &selection,
        max,
        limit,
        resume: fields.get("resume"),
    };
    let begin = Instant::now();
    let goes_on = |_, _| begin.elapsed() < STEP_TIME;
    let mut found = search
        .run(&site.cx, |one| MessageRow::of(&one), goes_on)
        .await?;
    found.missing.extend(notice);
    found.missing.extend(selection.take_warning());
    Ok(found)
}

fn limit(fields: &Fields) -> Result<i64, Failure> {
    match fields.get("limit") {
        "" => Ok(LIMIT),
        text => text.parse().ok().filter(|limit| *limit > 0).ok_or_else(|| {
            Failure::Usage(format!(
                "the number of messages to search is \"{text}\", it must be a whole number above 0"
            ))
        }),
    }
}

/// One step of a search. The browser takes the next one by itself until there are matches or the limit is reached.
pub(super) async fn through_queues(site: &Site, fields: &Fields) -> Result<SearchResults, Failure> {
    let limit = limit(fields)?;
    let before = fields.number("searched").unwrap_or(0).clamp(0, limit - 1);
    // Without a condition the first messages are all matches, so steps would only make the page short.
    let is_selective = ["tag", "sql", "where", "text"].map(|name| fields.verbatim(name)) != [""; 4];
    let most = if is_selective { limit / STEPS } else { limit };
    let found = step(
        site,
        fields,
        MESSAGES_PER_PAGE,
        most.clamp(1, limit - before),
    )
    .await?;
    let searched = before.saturating_add(found.searched);
    let next = |searched: &str| {
        let own = ["since", "before", "limit"].map(|name| (name, fields.get(name)));
        let place = [("resume", &*found.resume), ("searched", searched)];
        with_selection("/messages", fields, &[&own[..], &place].concat())
    };
    let is_cut = found.stop == Some(Stop::Limit);
    let runs = is_cut && found.matches.is_empty() && searched < limit;
    let all = searched.saturating_add(found.left);
    let state = html! {
        @if runs {
            p role="status" {
                progress value=(searched) max=(all.min(limit)) {}
                " Searching: " (number(searched)) " of " (count(all.min(limit), "message")) ". "
                a href=(page_url("/topic", &[("name", fields.get("topic"))])) { "Cancel" }
            }
        } @else if is_selective || is_cut {
            p role="status" {
                "Searched " (number(searched)) " of " (count(all, "message")) "."
                @if is_cut && searched >= limit { b { " The search has stopped at its limit." } }
            }
        }
    };
    let label = if is_cut {
        "Search older messages →"
    } else {
        "Older →"
    };
    Ok(SearchResults {
        older: found.stop.filter(|_| !runs).map(|_| (label, next(""))),
        next_step: runs.then(|| next(&searched.to_string())),
        progress: state,
        rows: found.matches,
        notices: found.missing,
    })
}

/// The newest messages of a topic, and notices. An account may see a topic's figures without the right to read it.
pub(super) async fn newest(site: &Site, topic: &str, queues: usize) -> (Markup, Vec<String>) {
    let fields = Fields::single("topic", topic);
    // The queues share the limit, so each is read only at its end.
    let search = step(site, &fields, NEWEST, (queues * NEWEST) as i64);
    match tokio::time::timeout(MAX_WAIT, search).await {
        Ok(Ok(found)) if found.matches.is_empty() => (empty("No message yet."), found.missing),
        Ok(Ok(found)) => (html! { (table_of(&found.matches)) }, found.missing),
        Ok(Err(failure)) => (html! { p.empty { (problem(&failure)) } }, Vec::new()),
        Err(_) => (
            empty("The brokers did not send the messages in time."),
            Vec::new(),
        ),
    }
}

pub(super) async fn tail(site: &Site, fields: &Fields) -> Result<Page, Failure> {
    let topic = fields.required("topic")?;
    let (found, notices) = match step(site, fields, MESSAGES_PER_PAGE, TAIL_LIMIT).await {
        Ok(found) => (Some((found.matches, found.stop)), found.missing),
        // The tail outlasts a restart or a failover.
        Err(failure) if failure.kind() != FailureKind::Usage => (None, vec![failure.describe()]),
        Err(failure) => return Err(failure),
    };
    let condition = |label: &str, name: &str| -> Markup {
        let value = fields.verbatim(name);
        html! { @if !value.is_empty() { ", " (label) " " code { (value) } } }
    };
    let body = html! {
        p {
            "Topic " (topic_link(topic)) (condition("broker", "broker")) (condition("queue", "queue"))
            (condition("tag", "tag")) (condition("where", "sql")) (condition("where", "where")) (condition("body with", "text"))
        }
        div.actions {
            a.button href=(with_selection("/messages", fields, &[])) { "Pause" }
            span.dim { "The newest " (MESSAGES_PER_PAGE) " messages, every " (TAIL_INTERVAL) " s." }
        }
        @if let Some((lines, stop)) = &found {
            @if lines.is_empty() { (empty("No message yet.")) } @else { (table_of(lines)) }
            @if *stop == Some(Stop::Limit) { p.dim { "Only the newest messages are searched, at most " (number(TAIL_LIMIT)) "." } }
        }
    };
    let mut page = Page::new("/topics", format!("Live tail of {topic}"), body).notices(notices);
    page.redirect = Some((TAIL_INTERVAL, with_selection("/tail", fields, &[])));
    Ok(page)
}
