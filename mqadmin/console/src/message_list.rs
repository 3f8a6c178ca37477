//! The table of messages that the web console's searches and live tail show.

use std::cmp::Reverse;

use maud::{Markup, html};
use minimq_client::Delivery;
use minimq_ops::output::text;
use minimq_ops::queries::body_text::body_text;

use super::page::{Table, message_url, page_url};

pub(super) const MESSAGES_PER_PAGE: usize = 30;
const MAX_PREVIEW_CHARS: usize = 120;

/// The sort key of a message: store time (newest first), broker name, queue id and queue offset. Also the pagination
/// cursor: a page begins after the last key of the previous page.
pub(super) type SortKey = (Reverse<i64>, String, i32, Reverse<i64>);

pub(super) struct MessageRow {
    pub(super) sort_key: SortKey,
    link: String,
    tag: String,
    keys: String,
    body: String,
}

pub(super) fn link(message: &Delivery) -> String {
    let (queue, record) = (message.queue(), message.record());
    // A message that was looked up, not pulled, has no broker name.
    if queue.broker_name.is_empty() {
        let id = message.offset_id();
        return page_url("/message", &[("topic", record.topic()), ("id", &id)]);
    }
    let (queue_id, offset) = (record.queue_id(), message.queue_offset());
    message_url(record.topic(), &queue.broker_name, queue_id, offset)
}

pub(super) fn preview(body: &str) -> String {
    let mut chars = body.chars();
    let mut preview: String = chars.by_ref().take(MAX_PREVIEW_CHARS).collect();
    if chars.next().is_some() {
        preview.push('…');
    }
    preview
}

impl MessageRow {
    pub(super) fn of(message: &Delivery) -> Self {
        let body = body_text(message.body());
        Self {
            sort_key: (
                Reverse(message.stored_ms()),
                message.queue().broker_name.clone(),
                message.record().queue_id(),
                Reverse(message.queue_offset()),
            ),
            link: link(message),
            tag: message.tag().unwrap_or_default().to_owned(),
            keys: message.keys().collect::<Vec<_>>().join(" "),
            body: preview(&body),
        }
    }
}

pub(super) fn table_of(rows: &[MessageRow]) -> Table<'_, MessageRow> {
    Table::of(rows)
        .nowrap("Stored", |row| {
            let (Reverse(stored_ms), ..) = row.sort_key;
            html! { a href=(row.link) { (text::time(stored_ms)) } }
        })
        .text("Queue", |row| {
            let (_, broker, queue, _) = &row.sort_key;
            html! { @if !broker.is_empty() { (broker) " / " } (queue) }
        })
        .number("Offset", |row| {
            let (.., Reverse(offset)) = row.sort_key;
            offset
        })
        .text("Tag", |row| &row.tag)
        .text("Keys", |row| &row.keys)
        .text("Body", |row| html! { code { (row.body) } })
}

#[derive(Default)]
pub(super) struct SearchResults {
    pub(super) rows: Vec<MessageRow>,
    /// A line that says how many messages have been searched.
    pub(super) progress: Markup,
    /// Text and URL of a link to older messages.
    pub(super) older_link: Option<(&'static str, String)>,
    /// The URL at which an unfinished search continues.
    pub(super) continue_url: Option<String>,
    pub(super) notices: Vec<String>,
}
