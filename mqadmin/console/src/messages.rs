//! The web console's list of a topic's messages, with its search form. A search by key or id uses the brokers' lookup.
//! Any other search scans the queues, in `search.rs`.

use std::cmp::Reverse;

use maud::{Markup, html};
use minimq_client::Delivery;
use minimq_client::admin::{Expression, MessageLookup};
use minimq_ops::failure::Failure;
use minimq_ops::queries::messages::MAX_LOOKUP_RESULTS;
use minimq_protocol::name;

use super::message_list::{MESSAGES_PER_PAGE, MessageRow, SearchResults, SortKey, table_of};
use super::page::{Fields, Page, empty, group_link, page_url, topic_link};
use super::search::{DEFAULT_SEARCH_LIMIT, search_queues, selection, url_with_filters};
use super::search_form::{input, message_inputs, search_form};
use super::site::Site;

fn parse_cursor(fields: &Fields) -> Option<SortKey> {
    let queue = i32::try_from(fields.number("after-queue")?).ok()?;
    let broker = fields.get("after-broker").to_owned();
    let offset = fields.number("after-offset")?;
    Some((
        Reverse(fields.number("ms")?),
        broker,
        queue,
        Reverse(offset),
    ))
}

/// One page of a search by key or id. The brokers return at most `MAX_LOOKUP_RESULTS` messages for a key. This function
/// then drops those that earlier pages have shown, and those that fail the form's other conditions.
async fn search_by_key_or_id(
    site: &Site,
    topic: &str,
    fields: &Fields,
) -> Result<SearchResults, Failure> {
    let (key, id, page_cursor) = (fields.get("key"), fields.get("id"), parse_cursor(fields));
    let selection = selection(fields)?;
    if matches!(selection.broker_filter(), Expression::Sql(_)) {
        return Err(Failure::Usage(
            "brokers apply no SQL expression to a search by key or id: leave one of them empty"
                .to_owned(),
        ));
    }
    let messages = if id.is_empty() {
        let end_ms = page_cursor.as_ref().map(|(Reverse(ms), ..)| *ms);
        let lookup = MessageLookup {
            topic,
            key,
            max: MAX_LOOKUP_RESULTS as i32,
            begin_ms: 0,
            end_ms: end_ms.or(selection.until_ms).unwrap_or(i64::MAX),
        };
        site.cx.admin.messages_by_key(lookup).await?
    } else {
        super::message::find_by_id(&site.cx, topic, id).await?
    };
    let matches_form = |message: &Delivery| {
        selection.matches(message)
            && (key.is_empty() || message.keys().any(|message_key| message_key == key))
    };
    // Rows that do not match the form are removed only at the end, so that the next page's cursor can advance past
    // them.
    let mut rows: Vec<_> = messages
        .iter()
        .map(|message| (MessageRow::of(message), matches_form(message)))
        .collect();
    rows.retain(|(row, _)| {
        page_cursor
            .as_ref()
            .is_none_or(|cursor| row.sort_key > *cursor)
    });
    rows.sort_by(|(a, _), (b, _)| a.sort_key.cmp(&b.sort_key));
    let is_match_at = |index: &usize| rows[*index].1;
    let mut matching_indexes = (0..rows.len()).filter(is_match_at);
    let next_page_start = matching_indexes.nth(MESSAGES_PER_PAGE);
    let has_more = messages.len() >= MAX_LOOKUP_RESULTS || next_page_start.is_some();
    // Each lookup goes back from the cursor's time, but the brokers' key index stores times only to the second. If one
    // second has more matches than a lookup returns, the next lookup returns the same messages, and paging is stuck.
    let notice = (has_more && rows.is_empty()).then(|| {
        format!("A search finds only the newest {MAX_LOOKUP_RESULTS} matches of one second. For older ones, enter an \
                 earlier time in \"Stored before\".")
    });
    rows.truncate(next_page_start.unwrap_or(usize::MAX));
    let older_link = rows.last().filter(|_| has_more).map(|(row, _)| {
        let (Reverse(ms), broker, queue, Reverse(offset)) = &row.sort_key;
        let (ms, queue, offset) = (ms.to_string(), queue.to_string(), offset.to_string());
        let search_params = ["key", "id", "since", "before"].map(|name| (name, fields.get(name)));
        let cursor_params = [
            ("ms", &*ms),
            ("after-broker", broker),
            ("after-queue", &queue),
            ("after-offset", &offset),
        ];
        (
            "Older →",
            url_with_filters(
                "/messages",
                fields,
                &[search_params, cursor_params].concat(),
            ),
        )
    });
    rows.retain(|(_, is_match)| *is_match);
    Ok(SearchResults {
        rows: rows.into_iter().map(|(row, _)| row).collect(),
        older_link,
        notices: notice.into_iter().chain(selection.take_warning()).collect(),
        ..SearchResults::default()
    })
}

fn form(fields: &Fields, has_key_or_id: bool) -> Markup {
    let limit = DEFAULT_SEARCH_LIMIT.to_string();
    let mut inputs = message_inputs("since", "before").to_vec();
    inputs.extend([
        input("text", "Text in the body", ""),
        input("where", "Where, in a JSON body", "$.order.total > 100"),
        input("sql", "SQL expression", "price > 10"),
        input("limit", "Search at most", &limit),
    ]);
    let is_of_one_queue = !has_key_or_id && !fields.get("broker").is_empty();
    let mut hidden_params = vec!["topic"];
    if is_of_one_queue {
        hidden_params.extend(["broker", "queue"]);
    }
    let extra_controls = html! {
        @if !has_key_or_id { a.button href=(url_with_filters("/tail", fields, &[])) { "Live tail" } }
        @if is_of_one_queue { span.dim { "Only queue " (fields.get("queue")) " of " (fields.get("broker")) } }
    };
    search_form("/messages", fields, &hidden_params, &inputs, extra_controls)
}

pub(super) async fn list(site: &Site, fields: &Fields) -> Result<Page, Failure> {
    let topic = fields.required("topic")?;
    let has_key_or_id = !fields.get("key").is_empty() || !fields.get("id").is_empty();
    let found = match has_key_or_id {
        true => search_by_key_or_id(site, topic, fields).await,
        false => search_queues(site, fields).await,
    };
    let found = match found {
        Ok(found) => found,
        Err(failure) => {
            return Ok(Page::failed_form(
                "/topics",
                &failure,
                form(fields, has_key_or_id),
            ));
        }
    };
    let dlq_group = name::group_of_dlq_topic(topic);
    let title = match dlq_group {
        Some(group) => format!("Dead letters of {group}"),
        None => format!("Messages of {topic}"),
    };
    let body = html! {
        p {
            @match dlq_group {
                Some(group) => { "Group " (group_link(group)) }
                None => { "Topic " (topic_link(topic)) }
            }
        }
        (form(fields, has_key_or_id))
        (found.progress)
        @if let Some(key) = fields.optional("key") {
            p {
                a href=(page_url("/find", &[("key", key), ("topic", topic)])) {
                    "Search timed messages, retries and dead letters too"
                }
            }
        }
        @if !found.rows.is_empty() {
            (table_of(&found.rows))
        } @else if found.continue_url.is_none() {
            (empty("No message found."))
        }
        @if let Some((text, older)) = &found.older_link {
            nav.pages aria-label="Parts of the list" { a rel="next" href=(older) { (text) } }
        }
    };
    let tab = if dlq_group.is_some() {
        "/dead-letters"
    } else {
        "/topics"
    };
    let mut page = Page::new(tab, title, body).notices(found.notices);
    // A long scan is split over several requests. The browser is redirected to the next step at once.
    let delay_seconds = 0;
    page.redirect = found.continue_url.map(|next| (delay_seconds, next));
    Ok(page)
}
