//! The web console's dead-letter pages: the list of groups that have dead letters, and the dead letters of one group.

use indicatif::ProgressBar;
use jiff::Timestamp;
use maud::{Markup, html};
use minimq_ops::failure::Failure;
use minimq_ops::options::values::List;
use minimq_ops::output::text;
use minimq_ops::queries::body_text::body_text;
use minimq_ops::queries::dead_letters::{
    DeadLetters, Letter, MAX_LISTED_LETTERS, Selection, counts_by_group,
};
use minimq_protocol::name;

use super::forms::button;
use super::message_list::preview;
use super::page::{
    Fields, Page, ROWS_PER_PAGE, Table, count, empty, group_link, matches_search, message_url,
    number, page_url, paginate, time, topic_link,
};
use super::search_form::{message_inputs, name_search, search_form};
use super::site::Site;

const PATH: &str = "/dead-letters";
/// Maximum number of characters of an error in the list. The message's own page shows the full text.
const MAX_ERROR_CHARS: usize = 200;

pub(super) fn url_of(group: &str) -> String {
    page_url(PATH, &[("group", group)])
}

fn parse_selection(fields: &Fields) -> Result<Selection, Failure> {
    Ok(Selection {
        period: fields.period("begin", "end")?,
        tag: fields.optional("tag").map(str::to_owned),
        key: fields.optional("key").map(str::to_owned),
        id: fields.optional("id").map(List::from),
    })
}

/// The dead letters selected for a replay or discard. Fails for an empty form, which must not select everything.
pub(super) fn required_selection(fields: &Fields) -> Result<Selection, Failure> {
    let selection = parse_selection(fields)?;
    if selection.is_all() {
        let why = "select some dead letters; for all of them, type \"now\" into \"Stored before\"";
        return Err(Failure::Usage(why.to_owned()));
    }
    Ok(selection)
}

pub(super) async fn page(site: &Site, fields: &Fields) -> Result<Page, Failure> {
    match fields.get("group") {
        "" => groups_page(site, fields).await,
        group => letters_page(site, group, fields).await,
    }
}

async fn groups_page(site: &Site, fields: &Fields) -> Result<Page, Failure> {
    let (mut groups, read_failures) = counts_by_group(&site.cx).await?;
    groups.retain(|(group, _)| matches_search(group, fields));
    let (page_rows, page_links) = paginate(&groups, fields, PATH, &["q"]);
    let link = |group: &str| html! { a href=(url_of(group)) { (group) } };
    let table = Table::of(page_rows)
        .text("Group", |(group, _)| link(group))
        .number("Dead letters", |(_, count)| *count);
    let body = html! {
        p { "Messages that a group has failed to consume too often. They are listed until you send them again or \
             discard them." }
        (name_search(PATH, fields, "Group name", html! {}))
        @if page_rows.is_empty() { (empty("No dead letter found.")) } @else { (table) }
        (page_links)
    };
    Ok(Page::new(PATH, "Dead letters", body).notices(read_failures))
}

/// A letter, and the start of its body.
type Row = (Letter, String);

fn letters_table<'r>(group: &str, letters: &'r [Row]) -> Table<'r, Row> {
    let topic = name::dlq_topic(group);
    Table::of(letters)
        .nowrap("Stored", |(letter, _)| {
            let queue_id = 0;
            let link = message_url(&topic, &letter.broker, queue_id, letter.offset);
            html! { a href=(link) { (time(letter.stored_ms)) } }
        })
        .text("Topic", |(letter, _)| topic_link(&letter.topic))
        .text("Tag", |(letter, _)| {
            letter.tag.as_deref().unwrap_or_default()
        })
        .text("Keys", |(letter, _)| letter.keys.join(" "))
        .text("Body", |(_, body)| html! { code { (body) } })
        .number("Attempts", |(letter, _)| i64::from(letter.attempts))
        .text("Error", |(letter, _)| match &letter.error {
            Some(error) => html! { (text::one_line(error, MAX_ERROR_CHARS)) },
            None => html! { span.dim { "not reported" } },
        })
        .nowrap("Actions", |(letter, _)| {
            let params = [("group", group), ("id", &letter.offset_id)];
            html! {
                (button("Send again", &page_url("/replay-dead-letters", &params)))
                (button("Discard", &page_url("/discard-dead-letters", &params)))
            }
        })
}

async fn letters_page(site: &Site, group: &str, fields: &Fields) -> Result<Page, Failure> {
    let cx = &site.cx;
    let form = search_form(
        PATH,
        fields,
        &["group"],
        &message_inputs("begin", "end"),
        html! {},
    );
    let selection = match parse_selection(fields) {
        Ok(selection) => selection,
        Err(failure) => return Ok(Page::failed_form(PATH, &failure, form)),
    };
    // Note the time before reading, so that the buttons "Send all again" and "Discard all" leave out letters that
    // arrive later.
    let now = format!("{:.3}", Timestamp::now());
    let dead_letters = DeadLetters::fetch(cx, group).await?;
    let last_page = (MAX_LISTED_LETTERS / ROWS_PER_PAGE) as i64;
    let page = fields.number("page").unwrap_or(1).clamp(1, last_page);
    let rows_through_page = page as usize * ROWS_PER_PAGE;
    // Read all pages up to this one, and one more letter to learn whether a next page exists.
    let found = dead_letters
        .oldest(
            cx,
            &selection,
            rows_through_page + 1,
            &ProgressBar::hidden(),
            |message| (Letter::of(message), preview(&body_text(message.body()))),
        )
        .await?;
    let page_rows = found
        .chunks(ROWS_PER_PAGE)
        .nth(page as usize - 1)
        .unwrap_or_default();
    let filter_params = ["begin", "end", "tag", "key", "id"].map(|name| (name, fields.get(name)));
    let filtered_url = |path: &str, extra_param: (&str, &str)| {
        page_url(
            path,
            &[&[("group", group)], &filter_params[..], &[extra_param]].concat(),
        )
    };
    // The bulk buttons select letters up to `now`. If the user has entered an end time, `filter_params` has it, and
    // this parameter is left empty so that `page_url` omits it.
    let bulk_end_param = (
        "end",
        if fields.get("end").is_empty() {
            &*now
        } else {
            ""
        },
    );
    let bulk_label = if selection.is_all() {
        "all"
    } else {
        "all that match"
    };
    let body = html! {
        p {
            "Group " (group_link(group)) " has " b { (count(dead_letters.count(), "dead letter")) }
            ". The oldest come first."
        }
        (form)
        @if page_rows.is_empty() { (empty("No dead letter found.")) } @else {
            div.actions {
                (button(&format!("Send {bulk_label} again"), &filtered_url("/replay-dead-letters", bulk_end_param)))
                (button(&format!("Discard {bulk_label}"), &filtered_url("/discard-dead-letters", bulk_end_param)))
            }
            (letters_table(group, page_rows))
        }
        @let has_next = found.len() > rows_through_page && page < last_page;
        @if page > 1 || has_next {
            nav.pages aria-label="Parts of the list" {
                @if page > 1 { a rel="prev" href=(filtered_url(PATH, ("page", &(page - 1).to_string()))) { "← Older" } }
                @if has_next { a rel="next" href=(filtered_url(PATH, ("page", &(page + 1).to_string()))) { "Newer →" } }
            }
        }
        @if dead_letters.has_topic() {
            p.dim {
                "Dead letters that you have sent again or discarded stay in "
                a href=(page_url("/messages", &[("topic", &name::dlq_topic(group))])) { "the dead-letter topic" }
                " until they expire."
            }
        }
    };
    Ok(Page::new(PATH, format!("Dead letters of {group}"), body).notices(dead_letters.failures))
}

pub(super) async fn preview_effect(
    site: &Site,
    fields: &Fields,
    is_replay: bool,
) -> Result<Markup, Failure> {
    let (group, selection) = (fields.required("group")?, required_selection(fields)?);

    let dead_letters = DeadLetters::fetch(&site.cx, group).await?;
    let selected = dead_letters.count_selected(&site.cx, &selection).await?;
    if selected == 0 {
        return Err(Failure::NotFound(format!(
            "no dead letter of group {group} matches; it may have been handled meanwhile"
        )));
    }
    Ok(html! {
        p {
            b { (number(selected)) } " of the " (count(dead_letters.count(), "dead letter")) " of group "
            (group_link(group))
            @if is_replay {
                " will be delivered to the group once more. A message that keeps failing becomes a dead letter again."
            } @else {
                " will be discarded. The group will not receive a discarded message."
            }
        }
    })
}
