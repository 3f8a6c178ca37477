//! The pages of dead letters: the groups that have some, and those of one group.

use indicatif::ProgressBar;
use jiff::Timestamp;
use maud::{Markup, html};
use minimq_protocol::name;

use super::forms::button;
use super::page::{
    Fields, Page, ROWS, Table, address, count, empty, group_link, is_found, message_address,
    number, part, time, topic_link,
};
use super::search_form::{message_inputs, name_search, search_form};
use super::site::Site;
use crate::failure::Failure;
use crate::options::values::List;
use crate::output::text;
use crate::queries::dead_letters::{DeadLetters, Letter, MOST_LISTED, Selection, counts};

const PATH: &str = "/dead-letters";
/// Most characters of an error in the list. The message's page has all.
const PREVIEW: usize = 200;

/// Address of a group's dead letters.
pub(super) fn address_of(group: &str) -> String {
    address(PATH, &[("group", group)])
}

fn selection(fields: &Fields) -> Result<Selection, Failure> {
    Ok(Selection {
        period: fields.period("begin", "end")?,
        tag: fields.optional("tag").map(str::to_owned),
        key: fields.optional("key").map(str::to_owned),
        id: fields.optional("id").map(List::from),
    })
}

/// The selection of an action. An empty form must not select all.
pub(super) fn required_selection(fields: &Fields) -> Result<Selection, Failure> {
    let selection = selection(fields)?;
    if selection.is_all() {
        let why = "select dead letters; \"now\" in \"Stored before\" selects all";
        return Err(Failure::Usage(why.to_owned()));
    }
    Ok(selection)
}

pub(super) async fn page(site: &Site, fields: &Fields) -> Result<Page, Failure> {
    match fields.get("group") {
        "" => groups(site, fields).await,
        group => letters(site, group, fields).await,
    }
}

async fn groups(site: &Site, fields: &Fields) -> Result<Page, Failure> {
    let (mut groups, missing) = counts(&site.cx).await?;
    groups.retain(|(group, _)| is_found(group, fields));
    let (shown, pages) = part(&groups, fields, PATH, &["q"]);
    let link = |group: &str| html! { a href=(address_of(group)) { (group) } };
    let table = Table::of(shown)
        .text("Group", |(group, _)| link(group))
        .number("Dead letters", |(_, count)| *count);
    let body = html! {
        p { "Messages that a group has failed to consume too often. They are listed until you send them again or discard them." }
        (name_search(PATH, fields, "Group name", html! {}))
        @if shown.is_empty() { (empty("No dead letter found.")) } @else { (table) }
        (pages)
    };
    Ok(Page::new(PATH, "Dead letters", body).notices(missing))
}

fn letters_table<'r>(group: &str, letters: &'r [Letter]) -> Table<'r, Letter> {
    let topic = name::dlq_topic(group);
    Table::of(letters)
        .whole("Stored", |letter| {
            let link = message_address(&topic, &letter.broker, 0, letter.offset);
            html! { a href=(link) { (time(letter.stored_ms)) } }
        })
        .text("Topic", |letter| topic_link(&letter.topic))
        .text("Tag", |letter| letter.tag.as_deref().unwrap_or_default())
        .text("Keys", |letter| letter.keys.join(" "))
        .number("Attempts", |letter| i64::from(letter.attempts))
        .text("Error", |letter| match &letter.error {
            Some(error) => html! { (text::one_line(error, PREVIEW)) },
            None => html! { span.dim { "not reported" } },
        })
        .whole("Actions", |letter| {
            let only = [("group", group), ("id", &letter.offset_id)];
            html! {
                (button("Send again", &address("/replay-dead-letters", &only)))
                (button("Discard", &address("/discard-dead-letters", &only)))
            }
        })
}

async fn letters(site: &Site, group: &str, fields: &Fields) -> Result<Page, Failure> {
    let cx = &site.cx;
    let form = search_form(
        PATH,
        fields,
        &["group"],
        &message_inputs("begin", "end"),
        html! {},
    );
    let selection = match selection(fields) {
        Ok(selection) => selection,
        Err(failure) => return Ok(Page::failed_form(PATH, &failure, form)),
    };
    // The buttons leave out letters that arrive after this page was made.
    let now = format!("{:.3}", Timestamp::now());
    let all = DeadLetters::of(cx, group).await?;
    let last_page = (MOST_LISTED / ROWS) as i64;
    let page = fields.number("page").unwrap_or(1).clamp(1, last_page);
    let end = page as usize * ROWS;
    let found = all
        .oldest(cx, &selection, end + 1, &ProgressBar::hidden(), Letter::of)
        .await?;
    let shown = found
        .chunks(ROWS)
        .nth(page as usize - 1)
        .unwrap_or_default();
    let chosen = ["begin", "end", "tag", "key", "id"].map(|name| (name, fields.get(name)));
    let link = |path: &str, more: (&str, &str)| {
        address(path, &[&[("group", group)], &chosen[..], &[more]].concat())
    };
    let until = (
        "end",
        if fields.get("end").is_empty() {
            &*now
        } else {
            ""
        },
    );
    let which = if selection.is_all() {
        "all"
    } else {
        "all that match"
    };
    let body = html! {
        p { "Group " (group_link(group)) " has " b { (count(all.count(), "dead letter")) } ". The oldest come first." }
        (form)
        @if shown.is_empty() { (empty("No dead letter found.")) } @else {
            div.actions {
                (button(&format!("Send {which} again"), &link("/replay-dead-letters", until)))
                (button(&format!("Discard {which}"), &link("/discard-dead-letters", until)))
            }
            (letters_table(group, shown))
        }
        @let has_next = found.len() > end && page < last_page;
        @if page > 1 || has_next {
            nav.pages aria-label="Parts of the list" {
                @if page > 1 { a rel="prev" href=(link(PATH, ("page", &(page - 1).to_string()))) { "← Older" } }
                @if has_next { a rel="next" href=(link(PATH, ("page", &(page + 1).to_string()))) { "Newer →" } }
            }
        }
        @if all.has_topic() {
            p.dim { "Dead letters that you have sent again or discarded stay in " a href=(address("/messages", &[("topic", &name::dlq_topic(group))])) { "the dead-letter topic" } " until they expire." }
        }
    };
    Ok(Page::new(PATH, format!("Dead letters of {group}"), body).notices(all.missing))
}

/// What sending the selected letters again, or discarding them, will do.
pub(super) async fn consequence(
    site: &Site,
    fields: &Fields,
    replays: bool,
) -> Result<Markup, Failure> {
    let (group, selection) = (fields.must("group")?, required_selection(fields)?);

    let all = DeadLetters::of(&site.cx, group).await?;
    let selected = all.count_of(&site.cx, &selection).await?;
    if selected == 0 {
        return Err(Failure::NotFound(format!(
            "no dead letter of group {group} matches; it may have been handled meanwhile"
        )));
    }
    Ok(html! {
        p {
            b { (number(selected)) } " of the " (count(all.count(), "dead letter")) " of group " (group_link(group))
            @if replays { " will be delivered to the group once more. A message that keeps failing becomes a dead letter again." }
            @else { " will be discarded. The group will not receive a discarded message." }
        }
    })
}
