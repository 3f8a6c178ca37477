//! Actions that change the cluster. A form asks for the values, a second page says what will happen, and its button does it.

use std::collections::BTreeSet;
use std::rc::Rc;

use maud::{Markup, html};
use minimq_protocol::body::OffsetWrapper;
use minimq_protocol::name;
use minimq_protocol::timer::RecallHandle;

use super::forms::{Action, Field, Kind, MAX_QUEUES, find};
use super::page::{Fields, Page, address, count, group_link, number, topic_link};
use super::perform::perform;
use super::site::Site;
use super::{dead_letters, one_queue, results, retention};
use crate::failure::Failure;
use crate::options::times;
use crate::output::dry_run;
use crate::output::text::{self, quoted};
use crate::queries::progress::group_stats;

/// Most groups that a confirmation page names.
const MAX_NAMES: usize = 10;

impl Action {
    fn is_filled(&self, fields: &Fields) -> bool {
        let mut required = self.fields.iter().filter(|field| field.is_required);
        required.all(|field| !fields.get(field.name).is_empty())
    }

    async fn form(&self, site: &Site, fields: &Fields) -> Result<Markup, Failure> {
        if let Kind::Settings(change) = self.kind {
            return change.form(self, site, fields).await;
        }
        let clusters = match self.kind {
            Kind::CreateTopic | Kind::Retention => site.cx.places(None).await.unwrap_or_default(),
            _ => Vec::new(),
        };
        let clusters: BTreeSet<String> = clusters.into_iter().map(|place| place.cluster).collect();
        let is_given = |field: &Field| !fields.verbatim(field.name).is_empty();
        let first = self.fields.iter().find(|field| !is_given(field));
        Ok(html! {
            form.form method="post" action=(self.path) {
                @for field in self.fields {
                    @let value = if is_given(field) { fields.verbatim(field.name) } else { field.initial };
                    // The first empty field gets the focus.
                    @let is_first = first.is_some_and(|first| first.name == field.name);
                    label {
                        (field.label)
                        @if field.name == "body" {
                            textarea name=(field.name) rows="4" required autofocus[is_first] { (value) }
                        } @else if field.name == "cluster" {
                            select name=(field.name) required { @for cluster in &clusters { option selected[cluster == value] { (cluster) } } }
                        } @else {
                            input name=(field.name) value=(value) required[field.is_required] autofocus[is_first];
                        }
                        @if !field.hint.is_empty() { small { (field.hint) } }
                    }
                }
                button.main { "Continue" }
                p.dim { "Nothing changes yet. The next page shows what will happen." }
            }
        })
    }

    /// The confirmation page.
    async fn confirm(&self, site: &Site, fields: &Fields) -> Result<Markup, Failure> {
        let consequence = consequence(self, site, fields).await?;
        let token = site.tokens.make()?;
        let line = self
            .words(fields, &site.cx.client.name_servers().join(";"))
            .iter()
            .map(|word| quoted(word))
            .collect::<Vec<_>>()
            .join(" ");
        Ok(html! {
            section.card { (consequence) }
            form.actions method="post" action=(self.path) {
                input type="hidden" name="token" value=(token);
                @for field in self.fields {
                    input type="hidden" name=(field.name) value=(fields.verbatim(field.name));
                }
                button.main.danger[self.kind.is_destructive()] { (self.title.replace(" a ", " the ")) }
                a.button href=(self.back(fields)) { "Cancel" }
            }
            p.dim { "The same command in a shell:" }
            pre tabindex="0" { "mqadmin " (line) }
        })
    }

    /// The error, and the form with its values, so that they can be corrected.
    async fn failed(&self, site: &Site, fields: &Fields, failure: &Failure) -> Page {
        let form = self.form(site, fields).await.unwrap_or_default();
        let labelled = self.with_label(failure);
        Page::failed_form(self.tab(), labelled.as_ref().unwrap_or(failure), form)
    }

    /// A complaint about a value, reworded to name the field's label.
    fn with_label(&self, failure: &Failure) -> Option<Failure> {
        let Failure::Value { name, problem } = failure else {
            return None;
        };
        let name = name.trim_start_matches('-');
        let field = self.fields.iter().find(|field| field.name == name)?;
        Some(Failure::Usage(format!("\"{}\" {problem}", field.label)))
    }

    fn tab(&self) -> &'static str {
        match self.kind {
            Kind::Settings(change) => change.tab(),
            Kind::CreateTopic | Kind::Send | Kind::Recall | Kind::Retention => "/topics",
            Kind::Reset | Kind::Skip => "/groups",
            Kind::SkipOne | Kind::DeadLetterOne | Kind::SetOffset => "/groups",
            Kind::SendAgain | Kind::Replay | Kind::Discard => "/dead-letters",
        }
    }

    /// Address of the page from which the action was opened.
    fn back(&self, fields: &Fields) -> String {
        let (topic, group) = (fields.get("topic"), fields.get("group"));
        match self.kind {
            Kind::Settings(change) => change.back(fields),
            Kind::CreateTopic => "/topics".to_owned(),
            Kind::Send | Kind::Retention => address("/topic", &[("name", topic)]),
            Kind::Reset | Kind::Skip => address("/group", &[("name", group)]),
            Kind::SkipOne | Kind::DeadLetterOne | Kind::SetOffset => {
                address("/group", &[("name", group)])
            }
            Kind::Replay | Kind::Discard => dead_letters::address_of(group),
            Kind::SendAgain => address("/messages", &[("topic", topic)]),
            Kind::Recall => match fields.get("handle").parse::<RecallHandle>() {
                Ok(handle) => address("/timers", &[("topic", &handle.topic)]),
                Err(_) => "/topics".to_owned(),
            },
        }
    }
}

/// Describes what the action will do now. An error if it is not possible.
async fn consequence(action: &Action, site: &Site, fields: &Fields) -> Result<Markup, Failure> {
    let admin = &site.cx.admin;
    let (topic, group) = (fields.get("topic"), fields.get("group"));
    match action.kind {
        Kind::Settings(change) => change.consequence(action, site, fields).await,
        Kind::Retention => retention::consequence(&site.cx, fields).await,
        Kind::Replay => dead_letters::consequence(site, fields, true).await,
        Kind::Discard => dead_letters::consequence(site, fields, false).await,
        Kind::SkipOne | Kind::DeadLetterOne | Kind::SetOffset => {
            one_queue::consequence(site, action.kind, fields).await
        }
        Kind::CreateTopic => {
            name::check_topic(topic).map_err(|error| Failure::Usage(error.to_string()))?;
            if !fields
                .number("queues")
                .is_some_and(|queues| (1..=MAX_QUEUES).contains(&queues))
            {
                return Err(Failure::Usage(format!(
                    "the number of queues is \"{}\", it must be from 1 to {MAX_QUEUES}",
                    fields.get("queues")
                )));
            }
            site.cx.places(Some(fields.get("cluster"))).await?;
            if admin.topics().await?.iter().any(|known| known == topic) {
                return Err(Failure::Usage(format!(
                    "topic {topic} exists already; its page has a button to edit it"
                )));
            }
            Ok(html! {
                p { "Topic " b { (topic) } " will be created with " (count(fields.number("queues").unwrap_or_default(), "queue")) " at each master of cluster " b { (fields.get("cluster")) } "." }
            })
        }
        Kind::Send => {
            admin.topic_route(topic).await?;
            let groups = admin.groups_of_topic(topic).await.unwrap_or_default();
            Ok(html! {
                p { "A message of " (count(fields.verbatim("body").len() as i64, "byte")) " will be sent to topic " (topic_link(topic)) "." }
                @if !groups.is_empty() {
                    p { "These groups consume the topic, and will receive the message: "
                        @for (at, group) in groups.iter().take(MAX_NAMES).enumerate() { @if at > 0 { ", " } (group_link(group)) }
                        @if groups.len() > MAX_NAMES {
                            " and " a href=(address("/topic", &[("name", topic)])) { (number((groups.len() - MAX_NAMES) as i64)) " more" }
                        }
                        "." }
                }
            })
        }
        Kind::Skip => {
            let behind = moves(site, group, topic, -1).await?.skipped;
            Ok(html! {
                p { "Group " (group_link(group)) " will continue after the last message of topic " (topic_link(topic)) "." }
                p { "The group will never receive the " b { (count(behind, "message")) } " that it has not consumed." }
            })
        }
        Kind::Reset => {
            let time = times::reset_target(fields.get("time")).map_err(Failure::Usage)?;
            let moves = moves(site, group, topic, time).await?;
            Ok(html! {
                p { "Group " (group_link(group)) " will continue in topic " (topic_link(topic)) " with the messages stored since " b { (fields.get("time")) } "." }
                p { "The group will receive " b { (count(moves.again, "message")) } " again, and skip " b { (count(moves.skipped, "message")) } "." }
            })
        }
        Kind::Recall => {
            let handle = fields.get("handle").parse::<RecallHandle>();
            let handle = handle.map_err(|error| Failure::Usage(error.to_string()))?;
            Ok(html! {
                p { "Message " b { (handle.id) } " is due at " (text::time(handle.due_ms)) ". It will never be delivered to topic " (topic_link(&handle.topic)) "." }
            })
        }
        Kind::SendAgain => {
            let group = name::group_of_dlq_topic(topic)
                .ok_or_else(|| Failure::Usage(format!("{topic} is not a topic of dead letters")))?;
            let message = super::message::find(&site.cx, fields).await?;
            Ok(html! {
                p { "Message " b { (message.id()) } " will be delivered to group " (group_link(group)) " once more. If the group fails again, the message becomes a dead letter again." }
            })
        }
    }
}

/// What a new position means for a group, in messages.
#[derive(Default)]
struct Moves {
    again: i64,
    skipped: i64,
}

/// Compares a group's position with the one at `time`, ms since 1970; −1 means after the last message.
async fn moves(site: &Site, group: &str, topic: &str, time: i64) -> Result<Moves, Failure> {
    let admin = &site.cx.admin;
    let stats = group_stats(&site.cx, group, Some(topic)).await?;
    let queues: Vec<_> = stats.offset_table.iter().collect();
    let targets = site
        .cx
        .all(&queues, |(queue, offsets)| async move {
            match time {
                -1 => Ok(offsets.broker_offset),
                _ => admin.search_offset(queue, time).await,
            }
        })
        .await;
    let mut moves = Moves::default();
    for (
        (
            _,
            OffsetWrapper {
                consumer_offset, ..
            },
        ),
        target,
    ) in queues.iter().zip(targets)
    {
        let by = target?.saturating_sub((*consumer_offset).max(0));
        let sum = if by < 0 {
            &mut moves.again
        } else {
            &mut moves.skipped
        };
        *sum = sum.saturating_add(by.saturating_abs());
    }
    Ok(moves)
}

/// The form of an action; if all required fields have values, the confirmation page.
pub(super) async fn ask(site: &Site, path: &str, fields: &Fields) -> Result<Page, Failure> {
    let action = find(path)?;
    if !action.is_filled(fields) {
        let form = action.form(site, fields).await?;
        return Ok(Page::new(action.tab(), action.title, form));
    }
    match action.confirm(site, fields).await {
        Ok(asked) => Ok(Page::new(action.tab(), action.title, asked)),
        Err(failure) => Ok(action.failed(site, fields, &failure).await),
    }
}

/// Handles a form that was sent. With a token it comes from the confirmation page, and the action runs.
pub(super) async fn act(site: &Rc<Site>, path: &str, fields: &Fields) -> Result<Page, Failure> {
    let action = find(path)?;
    let token = fields.get("token");
    if token.is_empty() {
        return ask(site, path, fields).await;
    }
    site.tokens.redeem(token)?;
    // In a task of its own: it finishes even if the browser disconnects.
    let (watched, form) = (site.clone(), fields.clone());
    let done = tokio::task::spawn_local(async move {
        let cx = watched.cx.fresh();
        let _turn = watched.turn.lock().await;
        let done = perform(&cx, action.kind, &form).await;
        watched.diagnoses.outdate();
        done.map(|done| match cx.dry_run {
            true => results::planned(&dry_run::requests(&cx.admin)),
            false => done.missing(cx.reach.take_unreached()).banner(),
        })
    });
    let done = done
        .await
        .map_err(|error| Failure::Refused(format!("the command was interrupted: {error}")))?;
    let result = match done {
        Ok(result) => result,
        Err(failure) => return Ok(action.failed(site, fields, &failure).await),
    };
    let body = html! {
        (result)
        div.actions { a.button href=(action.back(fields)) { "Back" } }
    };
    Ok(Page::new(action.tab(), action.title, body))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_quoted_for_a_shell() {
        assert_eq!(quoted("--topic=Orders"), "--topic=Orders");
        assert_eq!(quoted("--body=it's $HOME"), "'--body=it'\\''s $HOME'");
    }
}
