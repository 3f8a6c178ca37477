//! The web console's page of a topic's timed messages: those scheduled for delivery at a later time.

use maud::html;

use super::forms::button;
use super::page::{Fields, Page, Table, empty, page_url, topic_link};
use super::search_form::{input, search_form};
use super::site::Site;
use crate::failure::Failure;
use crate::output::text;
use crate::queries::timers::fetch_timed_messages;

const MAX_LISTED: usize = 50;

pub(super) async fn list(site: &Site, fields: &Fields) -> Result<Page, Failure> {
    let topic = fields.get("topic");
    let key = fields.get("key");
    let inputs = [
        input("topic", "Topic", ""),
        input("key", "Key or message id", ""),
    ];
    let form = search_form("/timers", fields, &[], &inputs, html! {});
    if topic.is_empty() {
        let body =
            html! { (form) (empty("Enter a topic to see the timed messages that wait for it.")) };
        return Ok(Page::new("/topics", "Timed messages", body));
    }
    let key_filter = Some(key).filter(|key| !key.is_empty());
    let (messages, failures) =
        match fetch_timed_messages(&site.cx, topic, key_filter, MAX_LISTED + 1).await {
            Ok(found) => found,
            Err(failure) => return Ok(Page::failed_form("/topics", &failure, form)),
        };
    let table = Table::of(&messages[..messages.len().min(MAX_LISTED)])
        .nowrap("Due", |timer| {
            let link = page_url("/message", &[("topic", topic), ("id", &timer.offset_id)]);
            html! { a href=(link) { (text::time(timer.due_timestamp)) } }
        })
        .text("Queue", |timer| format!("{} / {}", timer.broker_name, timer.queue_id))
        .text("Tag", |timer| &timer.tags)
        .text("Keys", |timer| &timer.keys)
        .number("Bytes", |timer| timer.body_length)
        .nowrap("Actions", |timer| {
            html! { @if let Some(handle) = &timer.recall_handle { (button("Recall", &page_url("/recall", &[("handle", handle)]))) } }
        });
    let body = html! {
        p { "Topic " (topic_link(topic)) }
        (form)
        @if messages.is_empty() { (empty("No timed message found.")) } @else { (table) }
        @if messages.len() > MAX_LISTED { p.dim { "These are the next " (MAX_LISTED) ". " code { "mqadmin timer list" } " shows more." } }
    };
    Ok(Page::new("/topics", format!("Timed messages of {topic}"), body).notices(failures))
}
