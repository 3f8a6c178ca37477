//! The page of one message, with its state in each group.

use maud::{Markup, html};
use minimq_client::Delivery;
use minimq_client::admin::{MessageTrack, TrackState};
use minimq_client::internal::registered_broker_of;
use minimq_protocol::body::MessageQueue;
use minimq_protocol::internal::locate::GroupState;
use minimq_protocol::message_id::OffsetId;
use minimq_protocol::name;
use minimq_protocol::properties::name as property;
use minimq_protocol::timer::stored_due_ms;

use super::locate::state_cell;
use super::page::{
    Fields, Page, Table, address, badge, count, empty, facts, group_link, number, part_below,
    topic_link,
};
use super::prose::sentence;
use super::site::Site;
use crate::connection::context::Context;
use crate::failure::Failure;
use crate::output::text;
use crate::queries::body::View;
use crate::queries::failed_delivery::{Failed, failed};
use crate::queries::locate::group_states;
use crate::queries::one_queue::message_at;

/// Most bytes of a text body that are shown.
const MAX_BODY: usize = 64 * 1024;
/// Most bytes of a binary body that are shown, in hexadecimal.
const MAX_BYTES: usize = 4096;
/// The query fields that select a message.
const PLACE: [&str; 5] = ["topic", "id", "broker", "queue", "offset"];

/// The messages with an id. A broker's id has one message; a producer's id may have several, if it sent the message again.
pub(super) async fn with_id(cx: &Context, topic: &str, id: &str) -> Result<Vec<Delivery>, Failure> {
    let admin = &cx.admin;
    if let Ok(place) = id.parse::<OffsetId>() {
        // A broker's id contains its address. Only brokers of this cluster are asked: a link from elsewhere could name any address.
        if let Some(addr) = registered_broker_of(admin, place).await {
            return Ok(vec![admin.message_at(&addr, place.physical_offset).await?]);
        }
    }
    let found = admin.copies_by_unique_id(topic, id).await?;
    if found.is_empty() {
        return Err(Failure::NotFound(format!(
            "topic {topic} has no message with id {id}, and the id does not belong to a broker of this cluster"
        )));
    }
    Ok(found)
}

/// The message that the address selects, by queue and offset or by an id.
pub(super) async fn find(cx: &Context, fields: &Fields) -> Result<Delivery, Failure> {
    let topic = fields.must("topic")?;
    let missing = || {
        Failure::NotFound(format!(
            "topic {topic} does not have this message, or has deleted it"
        ))
    };
    if !fields.get("id").is_empty() {
        let found = with_id(cx, topic, fields.get("id")).await?;
        return found.into_iter().next().ok_or_else(missing);
    }
    let (queue, offset) = (fields.must("queue")?, fields.must("offset")?);
    let (Ok(queue), Ok(offset)) = (queue.parse(), offset.parse()) else {
        return Err(missing());
    };
    let queue = MessageQueue::new(topic, fields.must("broker")?, queue);
    message_at(cx, &queue, offset).await?.ok_or_else(missing)
}

/// The name of a form of the body in addresses, its name for people, and the ending of its files.
fn names(view: View) -> [&'static str; 3] {
    match view {
        View::Json => ["json", "JSON", "json"],
        View::Text => ["text", "Text", "txt"],
        View::Hex => ["hex", "Hex", "bin"],
    }
}

/// A file name for the body, and all its bytes.
pub(super) async fn download(site: &Site, fields: &Fields) -> Result<(String, Vec<u8>), Failure> {
    let message = find(&site.cx, fields).await?;
    let [.., ending] = names(View::all_for(message.body())[0]);
    // Not the producer's id, which may be any text.
    let name = format!(
        "{}-{}.{ending}",
        message.record().topic(),
        message.offset_id()
    );
    Ok((name, message.body().to_vec()))
}

fn body(message: &Delivery, fields: &Fields) -> Markup {
    let bytes = message.body();
    let views = View::all_for(bytes);
    let asked = views
        .iter()
        .find(|view| names(**view)[0] == fields.get("view"));
    let view = *asked.unwrap_or(&views[0]);
    let most = if view == View::Hex {
        MAX_BYTES
    } else {
        MAX_BODY
    };
    let link = |path, view| {
        let place = PLACE.map(|name| (name, fields.get(name)));
        address(path, &[&place[..], &[("view", view)]].concat())
    };
    html! {
        h2 #body { "Body, " (count(bytes.len() as i64, "byte")) }
        div.actions {
            nav.choice aria-label="Form of the body" {
                @for one in views {
                    @let [name, label, _] = names(*one);
                    a href={ (link("/message", name)) "#body" } aria-current=[(*one == view).then_some("true")] { (label) }
                }
            }
            a.button href=(link("/body", "")) { "Download" }
        }
        @if bytes.len() > most { p { "The first " (number(most as i64)) " bytes; the download has all." } }
        pre.hex[view == View::Hex] tabindex="0" { (view.show(bytes.get(..most).unwrap_or(bytes))) }
    }
}

/// The `states` that the broker has sent count, and the track stands in where it has sent none.
fn state(track: &MessageTrack, failed: Option<Failed>, states: &[GroupState]) -> Markup {
    let (kind, word) = match track.state {
        _ if failed == Some(Failed::DeadLetter) => ("bad", "failed: it is a dead letter"),
        _ if failed == Some(Failed::Retried) => ("warn", "failed: it was sent back for a retry"),
        TrackState::Consumed => ("good", "consumed"),
        TrackState::ConsumedButFiltered => ("", "skipped: the group's filter does not match"),
        TrackState::NotConsumedYet => ("warn", "not consumed yet"),
        TrackState::NotOnline => ("warn", "no member is connected"),
        TrackState::Pull => ("", "unknown: the group uses a pull consumer"),
        TrackState::Unknown => ("", "unknown"),
    };
    html! {
        @match states.iter().find(|state| state.group == track.group) {
            Some(state) => (state_cell(state)),
            None => (badge(kind, word)),
        }
        @if let Some(error) = &track.error { br; (sentence(error)) }
    }
}

pub(super) async fn one(site: &Site, fields: &Fields) -> Result<Page, Failure> {
    let message = find(&site.cx, fields).await?;
    let record = message.record();
    let topic = record.topic();
    let dead = name::group_of_dlq_topic(topic);
    let timer = (topic == name::TIMER_TOPIC).then(|| {
        message
            .property(property::REAL_TOPIC)
            .zip(stored_due_ms(message.properties()))
    });
    let timer = timer.flatten();
    let groups = match dead {
        Some(_) => Ok(Vec::new()),
        None => site.cx.admin.groups_of_topic(topic).await,
    };
    let unknown = groups
        .as_ref()
        .err()
        .map(|error| format!("the message's state in its groups is unknown: {error}"));
    let mut groups = groups.unwrap_or_default();
    groups.sort();
    let (groups, other_groups) = part_below(Some("groups"), &groups, fields, "/message", &PLACE);
    let tracks = site
        .cx
        .all(groups, async |group| {
            let track = site.cx.admin.message_track(&message, group).await;
            (failed(&site.cx, &message, &track).await, track)
        })
        .await;
    let states = group_states(&site.cx, &message).await;
    let facts_of = [
        ("Id", html! { (message.id()) }),
        (
            "Trace",
            html! { a href=(address("/trace", &[("topic", topic), ("id", &message.id())])) { "Who sent and consumed it" } },
        ),
        ("Broker's id", html! { (message.offset_id()) }),
        (
            "Topic",
            topic_link(timer.map_or(topic, |(target, _)| target)),
        ),
        (
            "Queue",
            html! { @if !message.queue().broker_name.is_empty() { (message.queue().broker_name) " / " } (record.queue_id()) ", offset " (number(message.queue_offset())) },
        ),
        ("Tag", html! { (message.tag().unwrap_or_default()) }),
        (
            "Keys",
            html! { (message.keys().collect::<Vec<_>>().join(" ")) },
        ),
        (
            "Stored",
            html! { (text::time(message.stored_ms())) " by " (record.store_host()) },
        ),
        (
            "Born",
            html! { (text::time(message.born_ms())) " at " (message.born_host()) },
        ),
        ("Failed deliveries", html! { (record.reconsume_times()) }),
    ];
    let again = dead.map(|_| {
        address(
            "/send-again",
            &[("topic", topic), ("id", &message.offset_id())],
        )
    });
    let content = html! {
        @if let Some(again) = &again { div.actions { a.button href=(again) { "Send to its group again" } } }
        (body(&message, fields))
        h2 { "Details" }
        (facts(facts_of))
        @if let Some((target, due_ms)) = timer {
            p { "This is the record of a timed message for " (text::time(due_ms)) ". "
                a href=(address("/timers", &[("topic", target), ("key", &message.id())])) { "See whether it still waits" } }
        } @else if dead.is_none() && unknown.is_none() {
            h2 #groups { "State in each group" }
            @if tracks.is_empty() { (empty("No group consumes the topic.")) } @else {
                (Table::of(&tracks)
                    .text("Group", |(_, track)| group_link(&track.group))
                    .text("State", |(failed, track)| state(track, *failed, &states)))
                (other_groups)
            }
        }
        h2 { "Properties" }
        (facts(message.properties().iter().map(|(name, value)| (name, html! { (value) }))))
    };
    let tab = if dead.is_some() {
        "/dead-letters"
    } else {
        "/topics"
    };
    Ok(Page::new(tab, "Message", content).notices(unknown))
}
