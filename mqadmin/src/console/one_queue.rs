//! The actions that move a group in one queue: their links, and what they will do.

use maud::{Markup, html};
use minimq_client::MessageQueue;

use super::actions::button;
use super::page::{address, count, group_link, number, topic_link};
use super::site::Site;
use crate::failure::Failure;
use crate::queries::one_queue::{Position, named};

fn link(path: &str, group: &str, queue: &MessageQueue, (name, offset): (&str, i64)) -> String {
    let (id, offset) = (queue.queue_id.to_string(), offset.to_string());
    let fields = [
        ("group", group),
        ("topic", &queue.topic),
        ("broker", &queue.broker_name),
        ("queue", &id),
        (name, &offset),
    ];
    address(path, &fields)
}

/// Links to the actions that take a group past the message at this offset.
pub(super) fn skip_links(group: &str, queue: &MessageQueue, offset: i64) -> Markup {
    html! {
        (button("Move to the dead letters", &link("/dead-letter-message", group, queue, ("offset", offset))))
        (button("Skip the message", &link("/skip-message", group, queue, ("offset", offset))))
    }
}

/// Links for a queue in which a group is at this offset.
pub(super) fn links(group: &str, queue: &MessageQueue, offset: i64, is_behind: bool) -> Markup {
    html! {
        (button("Set offset", &link("/set-offset", group, queue, ("from", offset))))
        @if is_behind { (button("Skip one", &link("/skip-message", group, queue, ("offset", offset)))) }
    }
}

/// What this command line of `skipMessage` or `setQueueOffset` will do.
pub(super) async fn consequence(site: &Site, words: &[String]) -> Result<Markup, Failure> {
    let (spec, cx) = super::command(&site.cx, words)?;
    let position = Position::of(&cx).await?;
    let (group, queue) = (position.group, &position.queue);
    let (to, effect) = if spec.name == "skipMessage" {
        let (offset, message) = position.skipped(&cx).await?;
        let effect = html! {
            "The group will skip " b { bdi { (named(message.as_ref(), offset)) } }
            @if cx.flag("dead-letter") { ", which becomes a dead letter." } @else {
                ". To keep that message, " a href=(link("/dead-letter-message", group, queue, ("offset", offset))) { "move it to the dead letters" } " instead."
            }
        };
        (offset + 1, effect)
    } else {
        let (from, to) = position.moved(&cx)?;
        let messages = count((to - from).abs(), "message");
        let effect = html! {
            @if to < from { "The group will receive " b { (messages) } " again." } @else { "The group will skip " b { (messages) } "." }
        };
        (to, effect)
    };
    Ok(html! {
        p { "Group " (group_link(group)) " will continue at offset " (number(to)) " in queue " (queue.queue_id) " of topic " (topic_link(&queue.topic)) " at " (queue.broker_name) ". No other queue changes." }
        p { (effect) }
    })
}
