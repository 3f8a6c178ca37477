//! The page of the timed messages that wait for a topic.

use maud::html;

use super::page::{Column, Fields, Page, address, number, table, topic_link};
use super::server::Site;
use crate::failure::Failure;
use crate::queries::timers::waiting;
use crate::text;

const SHOWN: usize = 50;

pub(super) async fn list(site: &Site, fields: &Fields) -> Result<Page, Failure> {
    let (topic, key) = (fields.must("topic")?, fields.get("key"));
    let wanted = Some(key).filter(|key| !key.is_empty());
    let (messages, missing) = waiting(&site.cx, topic, wanted, SHOWN + 1).await?;
    let columns = [
        Column::Whole("Due"),
        Column::Text("Queue"),
        Column::Text("Tag"),
        Column::Text("Keys"),
        Column::Number("Bytes"),
        Column::Text("Action"),
    ];
    let rows = messages.iter().take(SHOWN).map(|one| {
        vec![
            html! { a href=(address("/message", &[("topic", topic), ("id", &one.offset_id)])) { (text::time(one.due_timestamp)) } },
            html! { (one.broker_name) " " (one.queue_id) },
            html! { (one.tags) },
            html! { (one.keys) },
            html! { (number(one.body_length)) },
            html! { @if let Some(handle) = &one.recall_handle { a href=(address("/recall", &[("handle", handle)])) { "Recall" } } },
        ]
    });
    let body = html! {
        p { "Topic " (topic_link(topic)) }
        form.bar role="search" action="/timers" {
            input type="hidden" name="topic" value=(topic);
            label { "Key or id " input name="key" value=(key); }
            button { "Search" }
        }
        @if messages.is_empty() { p { "No timed message found." } } @else { (table(&columns, rows)) }
        @if messages.len() > SHOWN { p.dim { "These are the next " (SHOWN) ". " code { "mqadmin timerList" } " shows more." } }
    };
    Ok(Page::new("/topics", format!("Timed messages of {topic}"), body).notices(missing))
}
