//! The page of the timed messages that wait for a topic.

use maud::html;

use super::forms::button;
use super::page::{Fields, Page, Table, empty, page_url, topic_link};
use super::search_form::{input, search_form};
use super::site::Site;
use crate::failure::Failure;
use crate::output::text;
use crate::queries::timers::waiting;

const SHOWN: usize = 50;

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
    let wanted = Some(key).filter(|key| !key.is_empty());
    let (messages, missing) = match waiting(&site.cx, topic, wanted, SHOWN + 1).await {
        Ok(found) => found,
        Err(failure) => return Ok(Page::failed_form("/topics", &failure, form)),
    };
    let table = Table::of(&messages[..messages.len().min(SHOWN)])
        .nowrap("Due", |one| {
            let link = page_url("/message", &[("topic", topic), ("id", &one.offset_id)]);
            html! { a href=(link) { (text::time(one.due_timestamp)) } }
        })
        .text("Queue", |one| format!("{} / {}", one.broker_name, one.queue_id))
        .text("Tag", |one| &one.tags)
        .text("Keys", |one| &one.keys)
        .number("Bytes", |one| one.body_length)
        .nowrap("Actions", |one| {
            html! { @if let Some(handle) = &one.recall_handle { (button("Recall", &page_url("/recall", &[("handle", handle)]))) } }
        });
    let body = html! {
        p { "Topic " (topic_link(topic)) }
        (form)
        @if messages.is_empty() { (empty("No timed message found.")) } @else { (table) }
        @if messages.len() > SHOWN { p.dim { "These are the next " (SHOWN) ". " code { "mqadmin timer list" } " shows more." } }
    };
    Ok(Page::new("/topics", format!("Timed messages of {topic}"), body).notices(missing))
}
