//! The web console's page of a topic's timed messages.

use maud::html;
use minimq_ops::failure::Failure;
use minimq_ops::output::text;
use minimq_ops::queries::timers::fetch_timed_messages;

use super::forms::button;
use super::page::{Fields, Page, Table, empty, page_url, topic_link};
use super::search_form::{input, search_form};
use super::site::Site;

const MAX_LISTED: usize = 50;

pub(super) async fn list(site: &Site, query: &Fields) -> Result<Page, Failure> {
    let topic = query.get("topic");
    let key = query.get("key");
    let inputs = [
        input("topic", "Topic", ""),
        input("key", "Key or message id", ""),
    ];
    let form = search_form("/timers", query, &[], &inputs, html! {});
    if topic.is_empty() {
        let body =
            html! { (form) (empty("Enter a topic to see the timed messages that wait for it.")) };
        return Ok(Page::new("/topics", "Timed messages", body));
    }
    let key_filter = Some(key).filter(|key| !key.is_empty());
    // Ask for one extra message, to learn whether the list is complete.
    let (messages, broker_errors) =
        match fetch_timed_messages(&site.cx, topic, key_filter, MAX_LISTED + 1).await {
            Ok(found) => found,
            Err(failure) => return Ok(Page::failed_form("/topics", &failure, form)),
        };
    let table = Table::of(&messages[..messages.len().min(MAX_LISTED)])
        .nowrap("Due", |message| {
            let link = page_url("/message", &[("topic", topic), ("id", &message.offset_id)]);
            html! { a href=(link) { (text::time(message.due_timestamp)) } }
        })
        .text("Queue", |message| {
            format!("{} / {}", message.broker_name, message.queue_id)
        })
        .text("Tag", |message| &message.tags)
        .text("Keys", |message| &message.keys)
        .number("Bytes", |message| message.body_length)
        .nowrap("Actions", |message| {
            html! {
                @if let Some(handle) = &message.recall_handle {
                    (button("Recall", &page_url("/recall", &[("handle", handle)])))
                }
            }
        });
    let body = html! {
        p { "Topic " (topic_link(topic)) }
        (form)
        @if messages.is_empty() { (empty("No timed message found.")) } @else { (table) }
        @if messages.len() > MAX_LISTED {
            p.dim { "These are the next " (MAX_LISTED) ". " code { "mqadmin timer list" } " shows more." }
        }
    };
    Ok(Page::new("/topics", format!("Timed messages of {topic}"), body).notices(broker_errors))
}
