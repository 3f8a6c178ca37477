//! The web console's page of one message.

use maud::{Markup, html};
use minimq_client::Delivery;
use minimq_client::admin::{MessageTrack, TrackState};
use minimq_ops::connection::context::Context;
use minimq_ops::failure::Failure;
use minimq_ops::output::text;
use minimq_ops::queries::body::View;
use minimq_ops::queries::failed_delivery::{FailureOutcome, failure_outcome};
use minimq_ops::queries::locate::group_states;
use minimq_ops::queries::one_queue::message_at;
use minimq_protocol::body::MessageQueue;
use minimq_protocol::message::id::OffsetId;
use minimq_protocol::message::properties::name as property;
use minimq_protocol::message::timer::stored_due_ms;
use minimq_protocol::name;
use minimq_protocol::report::locate::GroupState;

use super::locate::state_cell;
use super::page::{
    Fields, Page, Table, badge, count, definition_list, empty, group_link, number, page_url,
    paginate_section, topic_link,
};
use super::prose::sentence;
use super::site::Site;

const MAX_TEXT_BYTES: usize = 64 * 1024;
const MAX_HEX_BYTES: usize = 4096;
const MESSAGE_PARAMS: [&str; 5] = ["topic", "id", "broker", "queue", "offset"];

/// Looks up either kind of message id. An offset id matches one message. An id assigned by the producer may match
/// several, if the message was sent again.
pub(super) async fn find_by_id(
    cx: &Context,
    topic: &str,
    id: &str,
) -> Result<Vec<Delivery>, Failure> {
    let admin = &cx.admin;
    if let Ok(offset_id) = id.parse::<OffsetId>() {
        // An offset id contains a broker's address. Contact it only if it is a registered broker of this cluster;
        // otherwise a crafted link could make the console connect to any address.
        if let Some(addr) = admin.registered_broker_of(offset_id).await {
            return Ok(vec![
                admin.message_at(&addr, offset_id.physical_offset).await?,
            ]);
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

pub(super) async fn find(cx: &Context, fields: &Fields) -> Result<Delivery, Failure> {
    let topic = fields.required("topic")?;
    let missing = || {
        Failure::NotFound(format!(
            "topic {topic} does not have this message, or has deleted it"
        ))
    };
    if !fields.get("id").is_empty() {
        let found = find_by_id(cx, topic, fields.get("id")).await?;
        return found.into_iter().next().ok_or_else(missing);
    }
    let (queue, offset) = (fields.required("queue")?, fields.required("offset")?);
    let (Ok(queue), Ok(offset)) = (queue.parse(), offset.parse()) else {
        return Err(missing());
    };
    let queue = MessageQueue::new(topic, fields.required("broker")?, queue);
    message_at(cx, &queue, offset).await?.ok_or_else(missing)
}

/// The view's name in URLs, its label, and its file extension.
fn view_names(view: View) -> [&'static str; 3] {
    match view {
        View::Json => ["json", "JSON", "json"],
        View::Text => ["text", "Text", "txt"],
        View::Hex => ["hex", "Hex", "bin"],
    }
}

/// A file name for the body, and all its bytes.
pub(super) async fn download(site: &Site, fields: &Fields) -> Result<(String, Vec<u8>), Failure> {
    let message = find(&site.cx, fields).await?;
    let best_view = View::all_for(message.body())[0];
    let [.., extension] = view_names(best_view);
    // Name the file after the offset id, because the producer's id may contain any characters.
    let name = format!(
        "{}-{}.{extension}",
        message.record().topic(),
        message.offset_id()
    );
    Ok((name, message.body().to_vec()))
}

fn body_section(message: &Delivery, fields: &Fields) -> Markup {
    let bytes = message.body();
    let views = View::all_for(bytes);
    let requested = views.iter().find(|view| {
        let [url_name, ..] = view_names(**view);
        url_name == fields.get("view")
    });
    let view = *requested.unwrap_or(&views[0]);
    let max_bytes = if view == View::Hex {
        MAX_HEX_BYTES
    } else {
        MAX_TEXT_BYTES
    };
    let link = |path, view| {
        let params = MESSAGE_PARAMS.map(|name| (name, fields.get(name)));
        page_url(path, &[&params[..], &[("view", view)]].concat())
    };
    html! {
        h2 #body { "Body, " (count(bytes.len() as i64, "byte")) }
        div.actions {
            nav.choice aria-label="Form of the body" {
                @for option in views {
                    @let [name, label, _] = view_names(*option);
                    a href={ (link("/message", name)) "#body" } aria-current=[(*option == view).then_some("true")] {
                        (label)
                    }
                }
            }
            a.button href=(link("/body", "")) { "Download" }
        }
        @if bytes.len() > max_bytes { p { "The first " (number(max_bytes as i64)) " bytes; the download has all." } }
        pre.hex[view == View::Hex] tabindex="0" { (view.show(bytes.get(..max_bytes).unwrap_or(bytes))) }
    }
}

/// Renders the message's state in one group, as the broker reports it in `states`. If `states` lacks the group, the
/// state is inferred from a retry or dead letter of the message (`failed`), or else from the group's offset (`track`).
fn group_state_badge(
    track: &MessageTrack,
    failed: Option<FailureOutcome>,
    states: &[GroupState],
) -> Markup {
    let (css_class, label) = match track.state {
        _ if failed == Some(FailureOutcome::DeadLetter) => ("bad", "failed: it is a dead letter"),
        _ if failed == Some(FailureOutcome::Retried) => {
            ("warn", "failed: it was sent back for a retry")
        }
        TrackState::Consumed => ("good", "consumed"),
        TrackState::ConsumedButFiltered => ("", "skipped: the group's filter does not match"),
        TrackState::NotConsumedYet => ("warn", "not consumed yet"),
        TrackState::NotOnline => ("warn", "no member is connected"),
        TrackState::Pull => ("", "unknown: the group uses a pull consumer"),
        _ => ("", "unknown"),
    };
    html! {
        @match states.iter().find(|state| state.group == track.group) {
            Some(state) => (state_cell(state)),
            None => (badge(css_class, label)),
        }
        @if let Some(error) = &track.error { br; (sentence(error)) }
    }
}

/// `shown_topic` differs from the record's topic for a timer, which is stored in an internal topic.
fn details_list(message: &Delivery, shown_topic: &str) -> Markup {
    let record = message.record();
    let topic = record.topic();
    definition_list([
        ("Id", html! { (message.id()) }),
        (
            "Trace",
            html! {
                a href=(page_url("/trace", &[("topic", topic), ("id", &message.id())])) { "Who sent and consumed it" }
            },
        ),
        ("Broker's id", html! { (message.offset_id()) }),
        ("Topic", topic_link(shown_topic)),
        (
            "Queue",
            html! {
                @if !message.queue().broker_name.is_empty() { (message.queue().broker_name) " / " }
                (record.queue_id()) ", offset " (number(message.queue_offset()))
            },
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
    ])
}

pub(super) async fn detail_page(site: &Site, fields: &Fields) -> Result<Page, Failure> {
    let message = find(&site.cx, fields).await?;
    let topic = message.record().topic();
    let dlq_group = name::group_of_dlq_topic(topic);
    let real_topic_and_due_ms = (topic == name::TIMER_TOPIC).then(|| {
        message
            .property(property::REAL_TOPIC)
            .zip(stored_due_ms(message.properties()))
    });
    let real_topic_and_due_ms = real_topic_and_due_ms.flatten();
    let groups = match dlq_group {
        Some(_) => Ok(Vec::new()),
        None => site.cx.admin.groups_of_topic(topic).await,
    };
    let groups_error = groups
        .as_ref()
        .err()
        .map(|error| format!("the message's state in its groups is unknown: {error}"));
    let mut groups = groups.unwrap_or_default();
    groups.sort();
    let (groups, pagination_links) =
        paginate_section(Some("groups"), &groups, fields, "/message", &MESSAGE_PARAMS);
    let tracks = site
        .cx
        .map_concurrently(groups, async |group| {
            let track = site.cx.admin.message_track(&message, group).await;
            (failure_outcome(&site.cx, &message, &track).await, track)
        })
        .await;
    let states = group_states(&site.cx, &message).await;
    let resend_url = dlq_group.map(|_| {
        page_url(
            "/send-again",
            &[("topic", topic), ("id", &message.offset_id())],
        )
    });
    let content = html! {
        @if let Some(resend_url) = &resend_url {
            div.actions { a.button href=(resend_url) { "Send to its group again" } }
        }
        (body_section(&message, fields))
        h2 { "Details" }
        (details_list(&message, real_topic_and_due_ms.map_or(topic, |(real_topic, _)| real_topic)))
        @if let Some((real_topic, due_ms)) = real_topic_and_due_ms {
            p {
                "This is the record of a timed message for " (text::time(due_ms)) ". "
                a href=(page_url("/timers", &[("topic", real_topic), ("key", &message.id())])) {
                    "See whether it still waits"
                }
            }
        } @else if dlq_group.is_none() && groups_error.is_none() {
            h2 #groups { "State in each group" }
            @if tracks.is_empty() { (empty("No group consumes the topic.")) } @else {
                (Table::of(&tracks)
                    .text("Group", |(_, track)| group_link(&track.group))
                    .text("State", |(failed, track)| group_state_badge(track, *failed, &states)))
                (pagination_links)
            }
        }
        h2 { "Properties" }
        (definition_list(message.properties().iter().map(|(name, value)| (name, html! { (value) }))))
    };
    let tab = if dlq_group.is_some() {
        "/dead-letters"
    } else {
        "/topics"
    };
    Ok(Page::new(tab, "Message", content).notices(groups_error))
}
