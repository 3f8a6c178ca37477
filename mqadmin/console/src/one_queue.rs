//! Links and previews for the web console's actions on a group's offset in one queue: set the offset, skip a message,
//! or make it a dead letter.
//!
//! Each link carries the group's current offset, in the field `from` or `offset`, so that the action can fail if the
//! group has moved on since.

use maud::{Markup, html};
use minimq_client::MessageQueue;
use minimq_ops::connection::context::Context;
use minimq_ops::failure::Failure;
use minimq_ops::operations::one_queue::{OffsetChange, Position};
use minimq_ops::options::values::integer;
use minimq_ops::queries::effects::FILTERS_ARE_NOT_APPLIED;
use minimq_ops::queries::one_queue::describe_message;

use super::forms::{Kind, button};
use super::page::{Fields, count, group_link, number, page_url, topic_link};
use super::site::Site;

fn action_url(
    path: &str,
    group: &str,
    queue: &MessageQueue,
    (offset_field, offset): (&str, i64),
) -> String {
    let (id, offset) = (queue.queue_id.to_string(), offset.to_string());
    let fields = [
        ("group", group),
        ("topic", &queue.topic),
        ("broker", &queue.broker_name),
        ("queue", &id),
        (offset_field, &offset),
    ];
    page_url(path, &fields)
}

pub(super) fn skip_links(group: &str, queue: &MessageQueue, offset: i64) -> Markup {
    html! {
        (button("Move to the dead letters", &action_url("/dead-letter-message", group, queue, ("offset", offset))))
        (button("Skip the message", &action_url("/skip-message", group, queue, ("offset", offset))))
    }
}

pub(super) fn links(group: &str, queue: &MessageQueue, offset: i64, is_behind: bool) -> Markup {
    html! {
        (button("Set offset", &action_url("/set-offset", group, queue, ("from", offset))))
        @if is_behind { (button("Skip one", &action_url("/skip-message", group, queue, ("offset", offset)))) }
    }
}

pub(super) async fn requested_offset_change<'f>(
    cx: &Context,
    kind: Kind,
    fields: &'f Fields,
) -> Result<(Position<'f>, OffsetChange), Failure> {
    let position = Position::read(
        cx,
        fields.required("group")?,
        fields.required("topic")?,
        fields.required("broker")?,
        fields.parse("queue", integer)?,
    )
    .await?;
    let change = if kind == Kind::SetOffset {
        position.plan_move(fields.parse("from", integer)?, fields.parse("to", integer)?)?
    } else {
        let offset = fields.parse("offset", integer)?;
        let makes_dead_letter = kind == Kind::DeadLetterOne;
        position.plan_skip(cx, offset, makes_dead_letter).await?
    };
    Ok((position, change))
}

pub(super) async fn preview_effect(
    site: &Site,
    kind: Kind,
    fields: &Fields,
) -> Result<Markup, Failure> {
    let (position, change) = requested_offset_change(&site.cx, kind, fields).await?;
    let OffsetChange { from, to, .. } = change;
    let (group, queue) = (position.group, &position.queue);
    let effect = if kind != Kind::SetOffset {
        html! {
            "The group will skip " b { bdi { (describe_message(change.skipped.as_ref(), from)) } }
            @if change.makes_dead_letter { ", which becomes a dead letter." } @else {
                ". To keep that message, "
                a href=(action_url("/dead-letter-message", group, queue, ("offset", from))) {
                    "move it to the dead letters"
                }
                " instead."
            }
        }
    } else {
        let messages = count((to - from).abs(), "message");
        html! {
            @if to < from {
                "The group will receive " b { (messages) } " again. " (FILTERS_ARE_NOT_APPLIED) "."
            } @else {
                "The group will skip " b { (messages) } "."
            }
        }
    };
    Ok(html! {
        p {
            "Group " (group_link(group)) " will continue at offset " (number(to)) " in queue " (queue.queue_id)
            " of topic " (topic_link(&queue.topic)) " at " (queue.broker_name) ". No other queue changes."
        }
        p { (effect) }
    })
}
