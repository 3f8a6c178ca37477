//! The flow of a web console action that changes the cluster: a form collects the values, a confirmation page previews
//! the effect, and submitting that page with its one-time token performs the action.

use std::collections::BTreeSet;
use std::rc::Rc;

use maud::{Markup, html};
use minimq_ops::failure::{Failure, plain};
use minimq_ops::options::times;
use minimq_ops::output::text::quoted;
use minimq_ops::output::{dry_run, text};
use minimq_ops::queries::effects::{FILTERS_ARE_NOT_APPLIED, SeekEffect};
use minimq_ops::queries::progress::group_stats;
use minimq_protocol::message::timer::RecallHandle;
use minimq_protocol::name;

use super::forms::{Action, Field, Kind, MAX_QUEUES, find};
use super::page::{Fields, Page, count, group_link, number, page_url, topic_link};
use super::perform::{perform, refuse_existing_topic};
use super::site::Site;
use super::{dead_letters, one_queue, results, retention};

const MAX_LISTED_GROUPS: usize = 10;

impl Action {
    fn has_required_fields(&self, fields: &Fields) -> bool {
        let mut required = self.fields.iter().filter(|field| field.is_required);
        required.all(|field| !fields.get(field.name).is_empty())
    }

    async fn form(&self, site: &Site, fields: &Fields) -> Result<Markup, Failure> {
        if let Kind::Settings(change) = self.kind {
            return change.form(self, site, fields).await;
        }
        let brokers = match self.kind {
            Kind::CreateTopic | Kind::Retention => {
                site.cx.list_brokers(None).await.unwrap_or_default()
            }
            _ => Vec::new(),
        };
        let clusters: BTreeSet<String> = brokers.into_iter().map(|broker| broker.cluster).collect();
        let is_given = |field: &Field| !fields.verbatim(field.name).is_empty();
        let first_empty = self.fields.iter().find(|field| !is_given(field));
        Ok(html! {
            form.form method="post" action=(self.path) {
                @for field in self.fields {
                    @let value = if is_given(field) { fields.verbatim(field.name) } else { field.initial };
                    @let has_focus = first_empty.is_some_and(|first| first.name == field.name);
                    label {
                        (field.label)
                        @if field.name == "body" {
                            textarea name=(field.name) rows="4" required autofocus[has_focus] { (value) }
                        } @else if field.name == "cluster" {
                            select name=(field.name) required {
                                @for cluster in &clusters { option selected[cluster == value] { (cluster) } }
                            }
                        } @else {
                            input name=(field.name) value=(value) required[field.is_required] autofocus[has_focus];
                        }
                        @if !field.hint.is_empty() { small { (field.hint) } }
                    }
                }
                button.main { "Continue" }
                p.dim { "Nothing changes yet. The next page shows what will happen." }
            }
        })
    }

    async fn confirmation_page(&self, site: &Site, fields: &Fields) -> Result<Markup, Failure> {
        let effect = preview_effect(self, site, fields).await?;
        let token = site.tokens.issue()?;
        // Omit `-n` if the console uses an account or a saved context. The visitor's shell then needs a saved context
        // too, and `-n` would make `mqadmin` ignore it.
        let name_servers =
            (!site.cx.needs_context()).then(|| site.cx.client.name_servers().join(";"));
        let line = self
            .command_line(fields, name_servers.as_deref())
            .iter()
            .map(|word| quoted(word))
            .collect::<Vec<_>>()
            .join(" ");
        Ok(html! {
            section.card { (effect) }
            form.actions method="post" action=(self.path) {
                input type="hidden" name="token" value=(token);
                @for field in self.fields {
                    input type="hidden" name=(field.name) value=(fields.verbatim(field.name));
                }
                // The title "Create a topic" becomes the button label "Create the topic".
                button.main.danger[self.kind.is_destructive()] { (self.title.replace(" a ", " the ")) }
                a.button href=(self.back_url(fields)) { "Cancel" }
            }
            p.dim { "The same command in a shell" @if site.cx.needs_context() { " whose context is this cluster" } ":" }
            pre tabindex="0" { "mqadmin " (line) }
        })
    }

    /// A page that shows the error above the form, filled with the submitted values so that they can be corrected.
    async fn error_page(&self, site: &Site, fields: &Fields, failure: &Failure) -> Page {
        let form = self.form(site, fields).await.unwrap_or_default();
        let labelled = self.with_label(failure);
        Page::failed_form(self.tab(), labelled.as_ref().unwrap_or(failure), form)
    }

    /// Rewords an invalid-value error to name the form field's label. `None` if the failure is not about a field.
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

    /// URL of the page from which the action was opened.
    fn back_url(&self, fields: &Fields) -> String {
        let (topic, group) = (fields.get("topic"), fields.get("group"));
        match self.kind {
            Kind::Settings(change) => change.back_url(fields),
            Kind::CreateTopic => "/topics".to_owned(),
            Kind::Send | Kind::Retention => page_url("/topic", &[("name", topic)]),
            Kind::Reset | Kind::Skip => page_url("/group", &[("name", group)]),
            Kind::SkipOne | Kind::DeadLetterOne | Kind::SetOffset => {
                page_url("/group", &[("name", group)])
            }
            Kind::Replay | Kind::Discard => dead_letters::url_of(group),
            Kind::SendAgain => page_url("/messages", &[("topic", topic)]),
            Kind::Recall => match fields.get("handle").parse::<RecallHandle>() {
                Ok(handle) => page_url("/timers", &[("topic", &handle.topic)]),
                Err(_) => "/topics".to_owned(),
            },
        }
    }
}

/// Describes what the action would do in the cluster's current state. Fails if the action is not possible.
async fn preview_effect(action: &Action, site: &Site, fields: &Fields) -> Result<Markup, Failure> {
    let (topic, group) = (fields.get("topic"), fields.get("group"));
    match action.kind {
        Kind::Settings(change) => change.preview_effect(action, site, fields).await,
        Kind::Retention => retention::preview_effect(&site.cx, fields).await,
        Kind::Replay | Kind::Discard => {
            let is_replay = matches!(action.kind, Kind::Replay);
            dead_letters::preview_effect(site, fields, is_replay).await
        }
        Kind::SkipOne | Kind::DeadLetterOne | Kind::SetOffset => {
            one_queue::preview_effect(site, action.kind, fields).await
        }
        Kind::CreateTopic => preview_new_topic(site, fields).await,
        Kind::Send => preview_send(site, fields).await,
        Kind::Skip => {
            let skipped = reset_effect(site, group, topic, times::LATEST)
                .await?
                .skipped;
            Ok(html! {
                p {
                    "Group " (group_link(group)) " will continue after the last message of topic "
                    (topic_link(topic)) "."
                }
                p { "The group will never receive the " b { (count(skipped, "message")) } " that it has not consumed." }
            })
        }
        Kind::Reset => {
            let time = times::reset_target(fields.get("time")).map_err(Failure::Usage)?;
            let effect = reset_effect(site, group, topic, time).await?;
            Ok(html! {
                p {
                    "Group " (group_link(group)) " will continue in topic " (topic_link(topic))
                    " with the messages stored since " b { (fields.get("time")) } "."
                }
                p {
                    "The group will receive " b { (count(effect.redelivered, "message")) } " again, and skip "
                    b { (count(effect.skipped, "message")) } ". " (FILTERS_ARE_NOT_APPLIED) "."
                }
            })
        }
        Kind::Recall => {
            let handle = fields.get("handle").parse::<RecallHandle>();
            let handle = handle.map_err(|error| Failure::Usage(error.to_string()))?;
            if handle.due_ms < text::now_ms() {
                return Err(Failure::Refused(format!(
                    "message {} was due at {}, so it can no longer be recalled",
                    handle.id,
                    text::time(handle.due_ms)
                )));
            }
            Ok(html! {
                p {
                    "Message " b { (handle.id) } " is due at " (text::time(handle.due_ms))
                    ". It will never be delivered to topic " (topic_link(&handle.topic)) "."
                }
            })
        }
        Kind::SendAgain => {
            let group = name::group_of_dlq_topic(topic)
                .ok_or_else(|| Failure::Usage(format!("{topic} is not a topic of dead letters")))?;
            let message = super::message::find(&site.cx, fields).await?;
            Ok(html! {
                p {
                    "Message " b { (message.id()) } " will be delivered to group " (group_link(group))
                    " once more. If the group fails again, the message becomes a dead letter again."
                }
            })
        }
    }
}

async fn preview_new_topic(site: &Site, fields: &Fields) -> Result<Markup, Failure> {
    let topic = fields.get("topic");
    name::check_topic(topic)
        .map_err(|error| Failure::Usage(plain::describe(&error.into()).text))?;
    if !fields
        .number("queues")
        .is_some_and(|queues| (1..=MAX_QUEUES).contains(&queues))
    {
        return Err(Failure::Usage(format!(
            "the number of queues is \"{}\", it must be from 1 to {MAX_QUEUES}",
            fields.get("queues")
        )));
    }
    // Called only to fail if the cluster does not exist.
    site.cx.list_brokers(Some(fields.get("cluster"))).await?;
    refuse_existing_topic(&site.cx.fresh(), fields).await?;
    Ok(html! {
        p {
            "Topic " b { (topic) } " will be created with "
            (count(fields.number("queues").unwrap_or_default(), "queue")) " at each master of cluster "
            b { (fields.get("cluster")) } "."
        }
    })
}

async fn preview_send(site: &Site, fields: &Fields) -> Result<Markup, Failure> {
    let admin = &site.cx.admin;
    let topic = fields.get("topic");
    // Called only to fail if the topic does not exist.
    admin.topic_route(topic).await?;
    let groups = admin.groups_of_topic(topic).await.unwrap_or_default();
    Ok(html! {
        p {
            "A message of " (count(fields.verbatim("body").len() as i64, "byte")) " will be sent to topic "
            (topic_link(topic)) "."
        }
        @if !groups.is_empty() {
            p { "These groups consume the topic, and will receive the message unless their filters drop it: "
                @for (at, group) in groups.iter().take(MAX_LISTED_GROUPS).enumerate() {
                    @if at > 0 { ", " } (group_link(group))
                }
                @if groups.len() > MAX_LISTED_GROUPS {
                    " and "
                    a href=(page_url("/topic", &[("name", topic)])) {
                        (number((groups.len() - MAX_LISTED_GROUPS) as i64)) " more"
                    }
                }
                "." }
        }
    })
}

/// `time` is in ms since 1970, or `times::LATEST`.
async fn reset_effect(
    site: &Site,
    group: &str,
    topic: &str,
    time: i64,
) -> Result<SeekEffect, Failure> {
    let stats = group_stats(&site.cx, group, Some(topic)).await?;
    SeekEffect::of(&site.cx, &stats, time).await
}

/// Shows an action's form, or its confirmation page if all required fields have values.
pub(super) async fn show_form(site: &Site, path: &str, fields: &Fields) -> Result<Page, Failure> {
    let action = find(path)?;
    if !action.has_required_fields(fields) {
        let form = action.form(site, fields).await?;
        return Ok(Page::new(action.tab(), action.title, form));
    }
    match action.confirmation_page(site, fields).await {
        Ok(confirmation) => Ok(Page::new(action.tab(), action.title, confirmation)),
        Err(failure) => Ok(action.error_page(site, fields, &failure).await),
    }
}

/// Handles a submitted form. A form with a token comes from the confirmation page, and runs the action.
pub(super) async fn submit(site: &Rc<Site>, path: &str, fields: &Fields) -> Result<Page, Failure> {
    let action = find(path)?;
    let token = fields.get("token");
    if token.is_empty() {
        return show_form(site, path, fields).await;
    }
    site.tokens.redeem(token)?;
    // The action runs in its own task, so that it finishes even if the browser disconnects.
    let (task_site, form) = (site.clone(), fields.clone());
    let task = tokio::task::spawn_local(async move {
        let cx = task_site.cx.fresh();
        let _action_guard = task_site.action_lock.lock().await;
        let outcome = perform(&cx, action.kind, &form).await;
        task_site.diagnoses.invalidate();
        outcome.map(|done| match cx.dry_run {
            true => results::dry_run_result(&dry_run::requests(&cx.admin)),
            false => done.with_failures(cx.reach.take_unreached()).banner(),
        })
    });
    let outcome = task
        .await
        .map_err(|error| Failure::Refused(format!("the command was interrupted: {error}")))?;
    let result = match outcome {
        Ok(result) => result,
        Err(failure) => return Ok(action.error_page(site, fields, &failure).await),
    };
    let body = html! {
        (result)
        div.actions { a.button href=(action.back_url(fields)) { "Back" } }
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
