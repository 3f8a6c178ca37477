//! The page of the timed messages that wait for a topic.

use maud::html;

use super::forms::button;
use super::page::{Column, Fields, Page, address, empty, number, table, topic_link};
use super::search_form::{input, search_form};
use super::site::Site;
use crate::failure::Failure;
use crate::queries::timers::waiting;
use crate::text;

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
    let columns = [
        Column::Whole("Due"),
        Column::Text("Queue"),
        Column::Text("Tag"),
        Column::Text("Keys"),
        Column::Number("Bytes"),
        Column::Whole("Actions"),
    ];
    let rows = messages.iter().take(SHOWN).map(|one| {
        vec![
            html! { a href=(address("/message", &[("topic", topic), ("id", &one.offset_id)])) { (text::time(one.due_timestamp)) } },
            html! { (one.broker_name) " / " (one.queue_id) },
            html! { (one.tags) },
            html! { (one.keys) },
            html! { (number(one.body_length)) },
            html! { @if let Some(handle) = &one.recall_handle { (button("Recall", &address("/recall", &[("handle", handle)]))) } },
        ]
    });
    let body = html! {
        p { "Topic " (topic_link(topic)) }
        (form)
        @if messages.is_empty() { (empty("No timed message found.")) } @else { (table(&columns, rows)) }
        @if messages.len() > SHOWN { p.dim { "These are the next " (SHOWN) ". " code { "mqadmin timerList" } " shows more." } }
    };
    Ok(Page::new("/topics", format!("Timed messages of {topic}"), body).notices(missing))
}
