//! The table of messages that the searches and the live tail show.

use std::cmp::Reverse;

use maud::{Markup, html};
use minimq_client::Delivery;

use super::page::{Table, address, message_address};
use crate::output::text;
use crate::queries::body_text::body_text;

/// Most messages on one page.
pub(super) const SHOWN: usize = 30;
/// Most characters of a body in the list.
const PREVIEW: usize = 120;

/// Position of a message in the list: newest first, within one millisecond by queue. The next page begins after the last position of
/// this one.
pub(super) type Place = (Reverse<i64>, String, i32, Reverse<i64>);

/// One message in the list.
pub(super) struct Line {
    pub(super) place: Place,
    link: String,
    tag: String,
    keys: String,
    body: String,
}

/// The address of the message's page: by queue and offset; by the broker's id if the queue is unknown.
pub(super) fn link(message: &Delivery) -> String {
    let (queue, record) = (message.queue(), message.record());
    if queue.broker_name.is_empty() {
        let id = message.offset_id();
        return address("/message", &[("topic", record.topic()), ("id", &id)]);
    }
    let (id, offset) = (record.queue_id(), message.queue_offset());
    message_address(record.topic(), &queue.broker_name, id, offset)
}

pub(super) fn preview(body: &str) -> String {
    let mut letters = body.chars();
    let mut preview: String = letters.by_ref().take(PREVIEW).collect();
    if letters.next().is_some() {
        preview.push('…');
    }
    preview
}

impl Line {
    pub(super) fn of(message: &Delivery) -> Self {
        let body = body_text(message.body());
        Self {
            place: (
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

pub(super) fn table_of(lines: &[Line]) -> Table<'_, Line> {
    Table::of(lines)
        .whole("Stored", |line| {
            let (Reverse(stored_ms), ..) = line.place;
            html! { a href=(line.link) { (text::time(stored_ms)) } }
        })
        .text("Queue", |line| {
            let (_, broker, queue, _) = &line.place;
            html! { @if !broker.is_empty() { (broker) " / " } (queue) }
        })
        .number("Offset", |line| {
            let (.., Reverse(offset)) = line.place;
            offset
        })
        .text("Tag", |line| &line.tag)
        .text("Keys", |line| &line.keys)
        .text("Body", |line| html! { code { (line.body) } })
}

/// The result of a search.
#[derive(Default)]
pub(super) struct Listed {
    pub(super) lines: Vec<Line>,
    /// How far the search has come.
    pub(super) state: Markup,
    /// Text and address of a link to older messages.
    pub(super) older: Option<(&'static str, String)>,
    /// The address at which a search that is still running goes on.
    pub(super) next_step: Option<String>,
    pub(super) notices: Vec<String>,
}
