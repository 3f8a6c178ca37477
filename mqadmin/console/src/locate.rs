//! The web console's "Find a message" page: searches all topics for a key, and shows each match with its state in every
//! consumer group.

use maud::{Markup, html};
use minimq_ops::failure::Failure;
use minimq_ops::output::text;
use minimq_ops::queries::body_text::body_text;
use minimq_ops::queries::locate::{
    KeyMatches, KeySearch, Located, blocking_text, consumption_text,
};
use minimq_protocol::report::locate::{Consumption, GroupState, Stage};

use super::message_list::{link, preview};
use super::page::{
    Fields, Page, ROWS_PER_PAGE, Table, badge, count, empty, group_link, topic_link,
};
use super::search::selection;
use super::search_form::{input, search_form};
use super::site::Site;

const TITLE: &str = "Find a message";
/// The page belongs to no navigation tab.
const NO_TAB: &str = "";

pub(super) fn state_cell(state: &GroupState) -> Markup {
    let badge_class = match state.state {
        Consumption::Consumed | Consumption::ConsumedOnRetry => "good",
        Consumption::Waiting | Consumption::InFlight | Consumption::Retrying => "warn",
        Consumption::DeadLetter | Consumption::Discarded | Consumption::Skipped => "bad",
        Consumption::Passed
        | Consumption::FilteredOut
        | Consumption::Broadcast
        | Consumption::Unknown => "",
    };
    html! {
        (badge(badge_class, consumption_text(state.state)))
        @if let Some(reason) = blocking_text(state) { " " (reason) }
        @if !state.is_online { " " span.dim { "no member is connected" } }
    }
}

fn message_card(located: &Located) -> Markup {
    let Located {
        message, location, ..
    } = located;
    let (groups, omitted_groups) = location
        .groups
        .split_at(location.groups.len().min(ROWS_PER_PAGE));
    let message_url = link(message);
    html! {
        section.card {
            h2 { (topic_link(&location.topic)) ": " (located.stage_text()) }
            p { code { (preview(&body_text(message.body()))) } }
            p.note {
                a href=(message_url) { "Stored " (text::time(message.stored_ms())) }
                @if let Some(tag) = message.tag() { ", tag " bdi { (tag) } }
                ", id " bdi { (message.id()) }
            }
            @if !groups.is_empty() {
                (Table::of(groups).text("Group", |state| group_link(&state.group)).text("State", state_cell))
            } @else if location.stage == Stage::Queued {
                p.dim { "No group is known to consume this topic." }
            }
            @if !omitted_groups.is_empty() {
                p { a href={ (message_url) "#groups" } { (count(omitted_groups.len() as i64, "more group")) } }
            }
        }
    }
}

async fn search(site: &Site, key: &str, fields: &Fields) -> Result<KeyMatches, Failure> {
    let search = KeySearch {
        key,
        topic: fields.optional("topic"),
        selection: &selection(fields)?,
        max: ROWS_PER_PAGE,
    };
    search.run(&site.cx).await
}

pub(super) async fn page(site: &Site, fields: &Fields) -> Page {
    let inputs = [
        input("key", "Key, or the producer's id", "order-17"),
        input("topic", "Topic", "all"),
        input("since", "Stored since", "-2h"),
        input("before", "Stored before", "2026-12-23 13:00"),
    ];
    let form = search_form("/find", fields, &[], &inputs, html! {});
    let Some(key) = fields.optional("key") else {
        let hint = empty("Enter a key to search topics, timed messages, retries and dead letters.");
        return Page::new(NO_TAB, TITLE, html! { (form) (hint) });
    };
    let found = match search(site, key, fields).await {
        Ok(found) => found,
        Err(failure) => return Page::failed_form(NO_TAB, &failure, form),
    };
    let body = html! {
        (form)
        p role="status" {
            (count(found.messages.len() as i64, "message")) " found."
            @if found.is_truncated { b { " There may be more: \"Stored before\" shows older ones." } }
        }
        @for located in &found.messages { (message_card(located)) }
    };
    Page::new(NO_TAB, TITLE, body).notices(found.unsearched)
}
