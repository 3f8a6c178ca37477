//! The list of a topic's messages with its search form, and the search by key or id.

use std::cmp::Reverse;

use maud::{Markup, html};
use minimq_client::Delivery;
use minimq_client::admin::{Expression, MessageLookup};
use minimq_protocol::name;

use super::message_list::{Line, Listed, Place, SHOWN, table_of};
use super::page::{Fields, Page, address, empty, group_link, topic_link};
use super::search::{LIMIT, selection, through_queues, with_selection};
use super::search_form::{input, message_inputs, search_form};
use super::site::Site;
use crate::failure::Failure;
use crate::queries::messages::BROKERS_MOST;

/// The position after which a page of a search by key begins.
fn place(fields: &Fields) -> Option<Place> {
    let queue = i32::try_from(fields.number("after-queue")?).ok()?;
    let broker = fields.get("after-broker").to_owned();
    let offset = fields.number("after-offset")?;
    Some((
        Reverse(fields.number("ms")?),
        broker,
        queue,
        Reverse(offset),
    ))
}

async fn by_name(site: &Site, topic: &str, fields: &Fields) -> Result<Listed, Failure> {
    let (key, id, behind) = (fields.get("key"), fields.get("id"), place(fields));
    let selection = selection(fields)?;
    if matches!(selection.expression(), Expression::Sql(_)) {
        return Err(Failure::Usage(
            "brokers apply no SQL expression to a search by key or id: leave one of them empty"
                .to_owned(),
        ));
    }
    let messages = if id.is_empty() {
        let end_ms = behind.as_ref().map(|(Reverse(ms), ..)| *ms);
        let lookup = MessageLookup {
            topic,
            key,
            max: BROKERS_MOST as i32,
            begin_ms: 0,
            end_ms: end_ms.or(selection.until_ms).unwrap_or(i64::MAX),
        };
        site.cx.admin.messages_by_key(lookup).await?
    } else {
        super::message::with_id(&site.cx, topic, id).await?
    };
    let is_kept = |one: &Delivery| {
        selection.keeps(one) && (key.is_empty() || one.keys().any(|own| own == key))
    };
    let mut lines: Vec<_> = messages
        .iter()
        .map(|one| (Line::of(one), is_kept(one)))
        .collect();
    lines.retain(|(line, _)| behind.as_ref().is_none_or(|place| line.place > *place));
    lines.sort_by(|(a, _), (b, _)| a.place.cmp(&b.place));
    let mut kept = (0..lines.len()).filter(|at| lines[*at].1);
    let next_page = kept.nth(SHOWN);
    let has_more = messages.len() >= BROKERS_MOST || next_page.is_some();
    // The index knows times only to the second, so it may return nothing but messages that were shown already.
    let notice = (has_more && lines.is_empty()).then(|| {
        format!("A search finds only the newest {BROKERS_MOST} matches of one second. For older ones, enter an earlier time in \"Stored before\".")
    });
    lines.truncate(next_page.unwrap_or(usize::MAX));
    let older = lines.last().filter(|_| has_more).map(|(line, _)| {
        let (Reverse(ms), after, queue, Reverse(offset)) = &line.place;
        let (ms, queue, offset) = (ms.to_string(), queue.to_string(), offset.to_string());
        let own = ["key", "id", "since", "before"].map(|name| (name, fields.get(name)));
        let place = [
            ("ms", &*ms),
            ("after-broker", after),
            ("after-queue", &queue),
            ("after-offset", &offset),
        ];
        (
            "Older →",
            with_selection("/messages", fields, &[own, place].concat()),
        )
    });
    lines.retain(|(_, is_kept)| *is_kept);
    Ok(Listed {
        lines: lines.into_iter().map(|(line, _)| line).collect(),
        older,
        notices: notice.into_iter().chain(selection.take_warning()).collect(),
        ..Listed::default()
    })
}

fn form(fields: &Fields, by_name: bool) -> Markup {
    let limit = LIMIT.to_string();
    let mut inputs = message_inputs("since", "before").to_vec();
    inputs.extend([
        input("text", "Text in the body", ""),
        input("where", "Where, in a JSON body", "$.order.total > 100"),
        input("sql", "SQL expression", "price > 10"),
        input("limit", "Search at most", &limit),
    ]);
    let is_of_one_queue = !by_name && !fields.get("broker").is_empty();
    let mut kept = vec!["topic"];
    if is_of_one_queue {
        kept.extend(["broker", "queue"]);
    }
    let more = html! {
        @if !by_name { a.button href=(with_selection("/tail", fields, &[])) { "Live tail" } }
        @if is_of_one_queue { span.dim { "Only queue " (fields.get("queue")) " of " (fields.get("broker")) } }
    };
    search_form("/messages", fields, &kept, &inputs, more)
}

pub(super) async fn list(site: &Site, fields: &Fields) -> Result<Page, Failure> {
    let topic = fields.must("topic")?;
    let has_name = !fields.get("key").is_empty() || !fields.get("id").is_empty();
    let found = match has_name {
        true => by_name(site, topic, fields).await,
        false => through_queues(site, fields).await,
    };
    let found = match found {
        Ok(found) => found,
        Err(failure) => {
            return Ok(Page::failed_form(
                "/topics",
                &failure,
                form(fields, has_name),
            ));
        }
    };
    let dead = name::group_of_dlq_topic(topic);
    let title = match dead {
        Some(group) => format!("Dead letters of {group}"),
        None => format!("Messages of {topic}"),
    };
    let body = html! {
        p { @match dead { Some(group) => { "Group " (group_link(group)) } None => { "Topic " (topic_link(topic)) } } }
        (form(fields, has_name))
        (found.state)
        @if let Some(key) = fields.optional("key") {
            p { a href=(address("/find", &[("key", key), ("topic", topic)])) { "Search timed messages, retries and dead letters too" } }
        }
        @if !found.lines.is_empty() { (table_of(&found.lines)) } @else if found.next_step.is_none() { (empty("No message found.")) }
        @if let Some((text, older)) = &found.older { nav.pages aria-label="Parts of the list" { a rel="next" href=(older) { (text) } } }
    };
    let tab = if dead.is_some() {
        "/dead-letters"
    } else {
        "/topics"
    };
    let mut page = Page::new(tab, title, body).notices(found.notices);
    page.next = found.next_step.map(|next| (0, next));
    Ok(page)
}
