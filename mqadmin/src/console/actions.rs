//! Actions that change the cluster. Each runs a command of `mqadmin`: a form asks for the options, a second page says what will
//! happen, and its button runs the command.

use std::collections::BTreeSet;
use std::rc::Rc;

use maud::{Markup, html};
use minimq_protocol::body::OffsetWrapper;
use minimq_protocol::name;
use minimq_protocol::timer::RecallHandle;

use super::page::{Fields, Page, address, count, group_link, number, topic_link};
use super::settings::{self, Change};
use super::site::Site;
use super::{dead_letters, one_queue, results};
use crate::failure::Failure;
use crate::run::outcome_of;
use crate::text::{self, quoted};
use crate::when;

/// Most groups that a confirmation page names.
const MAX_NAMES: usize = 10;
/// Most queues that a broker gives a topic.
pub(super) const MAX_QUEUES: i64 = 16_384;

/// A field of a form.
pub(super) struct Field {
    pub(super) name: &'static str,
    pub(super) label: &'static str,
    pub(super) hint: &'static str,
    /// The options of the command that get the field's value.
    pub(super) options: &'static [&'static str],
    /// Initial value.
    pub(super) initial: &'static str,
    pub(super) is_required: bool,
}

pub(super) const fn field(
    name: &'static str,
    label: &'static str,
    hint: &'static str,
    options: &'static [&'static str],
) -> Field {
    Field {
        name,
        label,
        hint,
        options,
        initial: "",
        is_required: true,
    }
}

const TOPIC: Field = field("topic", "Topic", "", &["topic"]);
const GROUP: Field = field("group", "Consumer group", "", &["group"]);

const BROKER: Field = field("broker", "Broker", "", &["brokerName"]);
const QUEUE: Field = field("queue", "Queue", "", &["queueId"]);
const OFFSET: Field = field("offset", "Offset of the message", "", &["offset"]);

/// A field that narrows a selection.
const fn only(label: &'static str, option: &'static [&'static str; 1]) -> Field {
    Field {
        is_required: false,
        ..field(option[0], label, "Optional", option)
    }
}

const DEAD_LETTERS: &[Field] = &[
    GROUP,
    only("Stored since", &["begin"]),
    only("Stored before", &["end"]),
    only("Tag", &["tag"]),
    only("Key", &["key"]),
    only("Message id", &["id"]),
];

/// A change that the console offers.
pub(super) struct Action {
    pub(super) path: &'static str,
    pub(super) title: &'static str,
    /// The command, with options that are always the same.
    pub(super) command: &'static [&'static str],
    pub(super) fields: &'static [Field],
    pub(super) kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    CreateTopic,
    Send,
    Reset,
    Skip,
    SendAgain,
    Replay,
    Discard,
    SkipOne,
    DeadLetterOne,
    SetOffset,
    Recall,
    Settings(Change),
}

impl Kind {
    /// Whether it deletes something, or can make a group miss messages.
    fn is_destructive(self) -> bool {
        match self {
            Self::CreateTopic | Self::Send | Self::SendAgain | Self::Replay => false,
            Self::Reset
            | Self::Skip
            | Self::Discard
            | Self::SkipOne
            | Self::DeadLetterOne
            | Self::SetOffset
            | Self::Recall => true,
            Self::Settings(change) => !change.is_edit(),
        }
    }
}

/// A button that opens the action at this address. The action's kind decides how the button looks.
pub(super) fn button(label: &str, target: &str) -> Markup {
    let path = target.split('?').next().unwrap_or(target);
    let is_destructive = find(path).is_ok_and(|action| action.kind.is_destructive());
    html! { a.button.danger[is_destructive] href=(target) { (label) } }
}

const ACTIONS: &[Action] = &[
    Action {
        path: "/create-topic",
        title: "Create a topic",
        command: &["updateTopic"],
        fields: &[
            field("topic", "Name", "Letters, digits, - and _", &["topic"]),
            field(
                "cluster",
                "Cluster",
                "The topic is created at all its masters",
                &["clusterName"],
            ),
            Field {
                initial: "8",
                ..field(
                    "queues",
                    "Queues at each master",
                    "At most this many members of a group can consume a master's messages at the same time",
                    &["readQueueNums", "writeQueueNums"],
                )
            },
        ],
        kind: Kind::CreateTopic,
    },
    Action {
        path: "/send-message",
        title: "Send a test message",
        command: &["sendMessage"],
        fields: &[
            TOPIC,
            field("body", "Body", "", &["body"]),
            Field {
                is_required: false,
                ..field("tag", "Tag", "Optional", &["tags"])
            },
            Field {
                is_required: false,
                ..field("key", "Key", "Optional", &["key"])
            },
        ],
        kind: Kind::Send,
    },
    Action {
        path: "/reset-group",
        title: "Reset a group",
        command: &["resetOffsetByTime"],
        fields: &[
            GROUP,
            TOPIC,
            field(
                "time",
                "Continue with messages stored since",
                "beginning, yesterday, -2h, 2026-12-23 13:00, or now",
                &["timestamp"],
            ),
        ],
        kind: Kind::Reset,
    },
    Action {
        path: "/skip-messages",
        title: "Skip unconsumed messages",
        command: &["skipAccumulatedMessage"],
        fields: &[GROUP, TOPIC],
        kind: Kind::Skip,
    },
    Action {
        path: "/send-again",
        title: "Send a dead letter again",
        command: &["queryMsgById", "--sendMessage=true"],
        fields: &[
            field("topic", "Topic of the dead letters", "", &[]),
            field("id", "Broker's message id", "", &["msgId"]),
        ],
        kind: Kind::SendAgain,
    },
    Action {
        path: "/replay-dead-letters",
        title: "Send dead letters again",
        command: &["deadLetterReplay"],
        fields: DEAD_LETTERS,
        kind: Kind::Replay,
    },
    Action {
        path: "/discard-dead-letters",
        title: "Discard dead letters",
        command: &["deadLetterDiscard"],
        fields: DEAD_LETTERS,
        kind: Kind::Discard,
    },
    Action {
        path: "/skip-message",
        title: "Skip one message",
        command: &["skipMessage"],
        fields: &[GROUP, TOPIC, BROKER, QUEUE, OFFSET],
        kind: Kind::SkipOne,
    },
    Action {
        path: "/dead-letter-message",
        title: "Move a message to the dead letters",
        command: &["skipMessage", "--dead-letter"],
        fields: &[GROUP, TOPIC, BROKER, QUEUE, OFFSET],
        kind: Kind::DeadLetterOne,
    },
    Action {
        path: "/set-offset",
        title: "Set the offset of a queue",
        command: &["setQueueOffset"],
        fields: &[
            GROUP,
            TOPIC,
            BROKER,
            QUEUE,
            field("from", "Offset now", "", &["from"]),
            field("to", "Continue at offset", "", &["to"]),
        ],
        kind: Kind::SetOffset,
    },
    Action {
        path: "/recall",
        title: "Recall a timed message",
        command: &["timerRecall"],
        fields: &[field("handle", "Recall handle", "", &["handle"])],
        kind: Kind::Recall,
    },
];

/// Whether the page at this path is a form.
pub(super) fn is_form(path: &str) -> bool {
    find(path).is_ok()
}

fn find(path: &str) -> Result<&'static Action, Failure> {
    let mut all = ACTIONS.iter().chain(settings::ACTIONS);
    let found = all.find(|action| action.path == path);
    found.ok_or_else(|| Failure::NotFound(format!("there is no page {path}")))
}

impl Action {
    /// The command line of this action.
    fn words(&self, fields: &Fields) -> Vec<String> {
        let mut words: Vec<String> = self.command.iter().map(|word| (*word).to_owned()).collect();
        for field in self.fields {
            let value = fields.verbatim(field.name);
            let given = field.options.iter().filter(|_| !value.is_empty());
            words.extend(given.map(|option| format!("--{option}={value}")));
        }
        words
    }

    fn is_filled(&self, fields: &Fields) -> bool {
        let mut required = self.fields.iter().filter(|field| field.is_required);
        required.all(|field| !fields.get(field.name).is_empty())
    }

    async fn form(&self, site: &Site, fields: &Fields) -> Result<Markup, Failure> {
        if let Kind::Settings(change) = self.kind {
            return change.form(self, site, fields).await;
        }
        let clusters = match self.kind {
            Kind::CreateTopic => site.cx.places(None).await.unwrap_or_default(),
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
            .words(fields)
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
            pre tabindex="0" { "mqadmin " (line) " -n " (quoted(&site.cx.admin.name_servers().join(";"))) }
        })
    }

    /// The error, and the form with its values, so that they can be corrected.
    async fn failed(&self, site: &Site, fields: &Fields, failure: &Failure) -> Page {
        let form = self.form(site, fields).await.unwrap_or_default();
        let labelled = self.with_label(failure);
        Page::failed_form(self.tab(), labelled.as_ref().unwrap_or(failure), form)
    }

    /// A command's complaint about an option, reworded to name the field of the form.
    fn with_label(&self, failure: &Failure) -> Option<Failure> {
        let Failure::Usage(text) = failure else {
            return None;
        };
        let (option, rest) = text.strip_prefix("--")?.split_once(' ')?;
        let field = self
            .fields
            .iter()
            .find(|field| field.options.contains(&option))?;
        Some(Failure::Usage(format!("\"{}\" {rest}", field.label)))
    }

    fn tab(&self) -> &'static str {
        match self.kind {
            Kind::Settings(change) => change.tab(),
            Kind::CreateTopic | Kind::Send | Kind::Recall => "/topics",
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
            Kind::Send => address("/topic", &[("name", topic)]),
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
        Kind::Replay => dead_letters::consequence(site, fields, true).await,
        Kind::Discard => dead_letters::consequence(site, fields, false).await,
        Kind::SkipOne | Kind::DeadLetterOne | Kind::SetOffset => {
            one_queue::consequence(site, &action.words(fields)).await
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
            let time = when::reset_target(fields.get("time")).map_err(Failure::Usage)?;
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
            let message = super::message::find(site, fields).await?;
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
    let stats = admin.consume_stats(group, Some(topic)).await?;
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
    let (watched, words) = (site.clone(), action.words(fields));
    let done = tokio::task::spawn_local(async move {
        let (spec, cx) = super::command(&watched.cx, &words)?;
        let _turn = watched.turn.lock().await;
        let outcome = outcome_of(spec, &cx).await;
        watched.diagnoses.outdate();
        outcome
    });
    let done = done
        .await
        .map_err(|error| Failure::Refused(format!("the command was interrupted: {error}")))?;
    let report = match done {
        Ok(report) => report,
        Err(failure) => return Ok(action.failed(site, fields, &failure).await),
    };
    let body = html! {
        @if site.cx.dry_run { (results::planned(&report)) } @else { (results::done(action.kind, fields, &report)) }
        div.actions { a.button href=(action.back(fields)) { "Back" } }
    };
    Ok(Page::new(action.tab(), action.title, body))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_commands_accept_the_options_of_their_actions() {
        for action in ACTIONS.iter().chain(settings::ACTIONS) {
            let query: Vec<String> = action
                .fields
                .iter()
                .map(|field| format!("{}=1", field.name))
                .collect();
            let words = action.words(&Fields::read(query.join("&").as_bytes()));
            assert!(super::super::called(&words).is_ok(), "{words:?}");
        }
    }

    #[test]
    fn words_are_quoted_for_a_shell() {
        assert_eq!(quoted("--topic=Orders"), "--topic=Orders");
        assert_eq!(quoted("--body=it's $HOME"), "'--body=it'\\''s $HOME'");
    }
}
