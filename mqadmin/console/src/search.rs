//! The web console's message search, which scans a topic's queues from the newest message backwards, and its live tail.
//! Pages have no scripts. To show its progress, a long search therefore runs in *steps*: each step is one request,
//! whose page makes the browser load the next.

use std::time::{Duration, Instant};

use maud::{Markup, html};
use minimq_ops::failure::{Failure, FailureKind};
use minimq_ops::options::values::integer;
use minimq_ops::queries::search::{Found, Search, Stop, readable_queues};
use minimq_ops::queries::selection::{Content, Selection};
use minimq_ops::queries::where_filter::WhereFilter;

use super::message_list::{MESSAGES_PER_PAGE, MessageRow, SearchResults, table_of};
use super::page::{Fields, MAX_WAIT, Page, count, empty, number, page_url, topic_link};
use super::prose::problem;
use super::site::Site;

/// Maximum number of messages that a search examines, unless its form sets another limit.
pub(super) const DEFAULT_SEARCH_LIMIT: i64 = 1_000_000;
/// A step ends when it has examined `1 / PROGRESS_STEPS` of the search's limit, or after `STEP_TIME`.
const PROGRESS_STEPS: i64 = 10;
const STEP_TIME: Duration = Duration::from_secs(3);
/// Maximum number of queues in one search. The URL of the next page carries an offset for each.
const MAX_QUEUES: usize = 1024;
/// The live tail examines at most `TAIL_LIMIT` messages every `TAIL_INTERVAL_S` seconds.
const TAIL_LIMIT: i64 = 10_000;
const TAIL_INTERVAL_S: u32 = 2;
/// How many of the newest messages a topic's page shows.
const NEWEST_COUNT: usize = 5;
/// The query fields that select messages, other than by time.
const FILTER_PARAMS: [&str; 7] = ["topic", "broker", "queue", "tag", "sql", "where", "text"];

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

pub(super) fn url_with_filters(path: &str, fields: &Fields, more: &[(&str, &str)]) -> String {
    let kept = FILTER_PARAMS.map(|name| (name, fields.verbatim(name)));
    page_url(path, &[&kept, more].concat())
}

async fn scan_step(
    site: &Site,
    fields: &Fields,
    max_matches: usize,
    max_examined: i64,
) -> Result<Found<MessageRow>, Failure> {
    let selection = selection(fields)?;
    let broker = fields.get("broker");
    let queue_id = fields.parse_optional("queue", integer::<i32>)?;
    let mut queues = readable_queues(&site.cx, fields.required("topic")?).await?;
    queues.retain(|queue| {
        (broker.is_empty() || queue.broker_name == broker)
            && queue_id.is_none_or(|id| queue.queue_id == id)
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
        max: max_matches,
        limit: max_examined,
        resume: fields.get("resume"),
    };
    let begin = Instant::now();
    let should_continue = |_examined, _total| begin.elapsed() < STEP_TIME;
    let mut found = search
        .run(
            &site.cx,
            |message| MessageRow::of(&message),
            should_continue,
        )
        .await?;
    found.errors.extend(notice);
    found.errors.extend(selection.take_warning());
    Ok(found)
}

fn parse_limit(fields: &Fields) -> Result<i64, Failure> {
    match fields.get("limit") {
        "" => Ok(DEFAULT_SEARCH_LIMIT),
        text => text.parse().ok().filter(|limit| *limit > 0).ok_or_else(|| {
            Failure::Usage(format!(
                "the number of messages to search is \"{text}\", it must be a whole number above 0"
            ))
        }),
    }
}

/// Runs one step of a search. The browser loads the next step by itself until there are matches or the limit is
/// reached.
pub(super) async fn search_queues(site: &Site, fields: &Fields) -> Result<SearchResults, Failure> {
    let limit = parse_limit(fields)?;
    let already_searched = fields.number("searched").unwrap_or(0).clamp(0, limit - 1);
    // Without a filter on the content, every message matches, so a small step would only shorten the page of results.
    let has_filter = ["tag", "sql", "where", "text"].map(|name| fields.verbatim(name)) != [""; 4];
    let step_limit = if has_filter {
        limit / PROGRESS_STEPS
    } else {
        limit
    };
    let found = scan_step(
        site,
        fields,
        MESSAGES_PER_PAGE,
        step_limit.clamp(1, limit - already_searched),
    )
    .await?;
    let searched = already_searched.saturating_add(found.searched);
    // The URL of the next step carries the number of messages searched so far, because all steps share one limit. The
    // link to older messages omits that number, and so starts with the full limit again.
    let continuation_url = |searched: &str| {
        let search_params = ["since", "before", "limit"].map(|name| (name, fields.get(name)));
        let cursor_params = [("resume", &*found.resume), ("searched", searched)];
        url_with_filters(
            "/messages",
            fields,
            &[&search_params[..], &cursor_params].concat(),
        )
    };
    let hit_step_limit = found.stop == Some(Stop::Limit);
    let continues_automatically = hit_step_limit && found.matches.is_empty() && searched < limit;
    let total = searched.saturating_add(found.left);
    let progress = html! {
        @if continues_automatically {
            p role="status" {
                progress value=(searched) max=(total.min(limit)) {}
                " Searching: " (number(searched)) " of " (count(total.min(limit), "message")) ". "
                a href=(page_url("/topic", &[("name", fields.get("topic"))])) { "Cancel" }
            }
        } @else if has_filter || hit_step_limit {
            p role="status" {
                "Searched " (number(searched)) " of " (count(total, "message")) "."
                @if hit_step_limit && searched >= limit { b { " The search has stopped at its limit." } }
            }
        }
    };
    let label = if hit_step_limit {
        "Search older messages →"
    } else {
        "Older →"
    };
    Ok(SearchResults {
        older_link: found
            .stop
            .filter(|_| !continues_automatically)
            .map(|_| (label, continuation_url(""))),
        continue_url: continues_automatically.then(|| continuation_url(&searched.to_string())),
        progress,
        rows: found.matches,
        notices: found.errors,
    })
}

/// Returns a table of a topic's newest messages, and notices for the topic's page. If the read fails, the error
/// replaces only the table, because an account may see a topic's stats without the right to read its messages.
pub(super) async fn newest(site: &Site, topic: &str, queues: usize) -> (Markup, Vec<String>) {
    let fields = Fields::single("topic", topic);
    // The scan divides its limit among the queues, so this reads about the last `NEWEST_COUNT` messages of each.
    let search = scan_step(site, &fields, NEWEST_COUNT, (queues * NEWEST_COUNT) as i64);
    match tokio::time::timeout(MAX_WAIT, search).await {
        Ok(Ok(found)) if found.matches.is_empty() => (empty("No message yet."), found.errors),
        Ok(Ok(found)) => (html! { (table_of(&found.matches)) }, found.errors),
        Ok(Err(failure)) => (html! { p.empty { (problem(&failure)) } }, Vec::new()),
        Err(_) => (
            empty("The brokers did not send the messages in time."),
            Vec::new(),
        ),
    }
}

pub(super) async fn tail(site: &Site, fields: &Fields) -> Result<Page, Failure> {
    let topic = fields.required("topic")?;
    let (found, notices) = match scan_step(site, fields, MESSAGES_PER_PAGE, TAIL_LIMIT).await {
        Ok(found) => (Some((found.matches, found.stop)), found.errors),
        // The tail keeps refreshing through a restart or a failover.
        Err(failure) if failure.kind() != FailureKind::Usage => (None, vec![failure.describe()]),
        Err(failure) => return Err(failure),
    };
    let filter_text = |label: &str, name: &str| -> Markup {
        let value = fields.verbatim(name);
        html! { @if !value.is_empty() { ", " (label) " " code { (value) } } }
    };
    let body = html! {
        p {
            "Topic " (topic_link(topic)) (filter_text("broker", "broker")) (filter_text("queue", "queue"))
            (filter_text("tag", "tag")) (filter_text("where", "sql")) (filter_text("where", "where"))
            (filter_text("body with", "text"))
        }
        div.actions {
            a.button href=(url_with_filters("/messages", fields, &[])) { "Pause" }
            span.dim { "The newest " (MESSAGES_PER_PAGE) " messages, every " (TAIL_INTERVAL_S) " s." }
        }
        @if let Some((rows, stop)) = &found {
            @if rows.is_empty() { (empty("No message yet.")) } @else { (table_of(rows)) }
            @if *stop == Some(Stop::Limit) {
                p.dim { "Only the newest messages are searched, at most " (number(TAIL_LIMIT)) "." }
            }
        }
    };
    let mut page = Page::new("/topics", format!("Live tail of {topic}"), body).notices(notices);
    page.redirect = Some((TAIL_INTERVAL_S, url_with_filters("/tail", fields, &[])));
    Ok(page)
}
