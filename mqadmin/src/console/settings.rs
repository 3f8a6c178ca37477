//! The actions that edit and delete topics and groups. A form sends only the settings that were filled in, and the operation patches
//! them in: all others stay as each broker has them.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use maud::{Markup, html};
use minimq_protocol::{name, perm};

use super::forms::{Action, CLUSTER, Change, DELETE_OFFSETS, Field, MAX_QUEUES, button};
use super::page::{Fields, Table, count, group_link, page_url, topic_link};
use super::site::Site;
use crate::connection::context::Place;
use crate::failure::{Failure, FailureKind};
use crate::queries::lag::is_shown;
use crate::queries::members::all_connections;
use crate::queries::ranking::Total;
use crate::queries::settings::{Settings, of_group, of_topic, value_text};
use crate::queries::topics::is_of_brokers;

/// What a setting may be.
enum Values {
    Numbers(RangeInclusive<i64>),
    /// Each value with its word.
    Choice(&'static [(&'static str, &'static str)]),
}

impl Values {
    fn of(field: &Field) -> Self {
        match field.name {
            "writeQueueNums" | "readQueueNums" | "retryQueueNums" => Self::Numbers(1..=MAX_QUEUES),
            "retryMaxTimes" => Self::Numbers(0..=i64::from(i32::MAX)),
            "perm" => Self::Choice(&[
                ("6", "read and write"),
                ("4", "read only"),
                ("2", "write only"),
            ]),
            _ => Self::Choice(&[("false", "no"), ("true", "yes")]),
        }
    }

    /// A value as it is shown, or what it must be instead.
    fn word(&self, value: &str) -> Result<String, String> {
        match self {
            Self::Numbers(range) => match value.parse() {
                Ok(number) if range.contains(&number) => Ok(value.to_owned()),
                _ => Err(format!("from {} to {}", range.start(), range.end())),
            },
            Self::Choice(all) => {
                let found = all.iter().find(|(known, _)| *known == value);
                let word = found.map(|(_, word)| (*word).to_owned());
                word.ok_or_else(|| "one of the choices".to_owned())
            }
        }
    }
}

/// The settings at one master.
struct Held {
    place: Place,
    values: Settings,
}

/// The different values of a setting at the masters.
fn now(held: &[Held], field: &Field) -> String {
    let values = held
        .iter()
        .map(|one| value_text(one.values.get(field.name)));
    let word = |value: String| Values::of(field).word(&value).unwrap_or(value);
    Vec::from_iter(BTreeSet::from_iter(values.map(word))).join(" or ")
}

fn settings(action: &Action) -> impl Iterator<Item = &Field> {
    action.fields.iter().filter(|field| !field.is_required)
}

/// Buttons for the page of a topic or group.
pub(super) fn buttons(what: &str, name: &str) -> Markup {
    html! {
        (button("Edit", &page_url(&format!("/edit-{what}"), &[(what, name)])))
        (button("Delete", &page_url(&format!("/delete-{what}"), &[(what, name)])))
    }
}

impl Change {
    /// `topic` or `group`.
    fn what(self) -> &'static str {
        match self {
            Self::EditTopic | Self::DeleteTopic => "topic",
            Self::EditGroup | Self::DeleteGroup => "group",
        }
    }

    pub(super) fn tab(self) -> &'static str {
        match self.what() {
            "topic" => "/topics",
            _ => "/groups",
        }
    }

    pub(super) fn back(self, fields: &Fields) -> String {
        let (what, name) = (self.what(), fields.get(self.what()));
        match self.is_edit() {
            true => page_url(&format!("/{what}"), &[("name", name)]),
            false => self.tab().to_owned(),
        }
    }

    /// The masters that have the topic or group, in one cluster or in all. There is at least one.
    async fn held(
        self,
        site: &Site,
        fields: &Fields,
        cluster: Option<&str>,
    ) -> Result<Vec<Held>, Failure> {
        let (cx, what) = (&site.cx, self.what());
        let name = fields.required(what)?;
        let mut places = cx.places(cluster).await?;
        let is_reserved = match what {
            "topic" => is_of_brokers(name, &places),
            _ => !is_shown(name),
        };
        if is_reserved {
            return Err(Failure::Usage(format!(
                "{what} {name} belongs to the brokers; the console changes only your own {what}s"
            )));
        }
        places.retain(|place| place.id == 0);
        let answers = cx.all(&places, async |place| {
            Ok::<_, Failure>(if what == "topic" {
                let topic = cx.admin.topic_config(&place.addr, name).await?;
                topic.map(|mut topic| {
                    topic.perm &= perm::READ | perm::WRITE;
                    of_topic(&topic.into())
                })
            } else {
                let group = cx.admin.full_group(&place.addr, name).await?;
                group.as_ref().map(of_group)
            })
        });
        let mut held = Vec::new();
        for (place, answer) in places.iter().zip(answers.await) {
            held.extend(answer?.map(|values| Held {
                place: place.clone(),
                values,
            }));
        }
        if held.is_empty() {
            return Err(Failure::NotFound(format!(
                "no master has {what} {name}; the list of {what}s shows those that exist"
            )));
        }
        Ok(held)
    }

    pub(super) async fn form(
        self,
        action: &Action,
        site: &Site,
        fields: &Fields,
    ) -> Result<Markup, Failure> {
        let held = self.held(site, fields, None).await?;
        let clusters: BTreeSet<&str> = held.iter().map(|one| &*one.place.cluster).collect();
        let (what, name) = (self.what(), fields.get(self.what()));
        Ok(html! {
            form.form method="post" action=(action.path) {
                input type="hidden" name=(what) value=(name);
                p {
                    @if what == "topic" { "Topic " (topic_link(name)) } @else { "Group " (group_link(name)) }
                    @if self.is_edit() { ". A setting that you leave empty stays as it is." }
                }
                label {
                    (CLUSTER.label)
                    select name=(CLUSTER.name) {
                        @for cluster in clusters { option selected[cluster == fields.get(CLUSTER.name)] { (cluster) } }
                    }
                }
                @for field in settings(action) {
                    @let given = fields.get(field.name);
                    label {
                        (field.label)
                        @if self.is_edit() { span.dim { " (now " (now(&held, field)) ")" } }
                        @match Values::of(field) {
                            Values::Numbers(range) => input type="number" name=(field.name) value=[fields.number(field.name)] min=(range.start()) max=(range.end());
                            Values::Choice(all) => select name=(field.name) {
                                @if self.is_edit() { option value="" { "unchanged" } }
                                @for (value, word) in all { option value=(value) selected[*value == given] { (word) } }
                            }
                        }
                        @if !field.hint.is_empty() { small { (field.hint) } }
                    }
                }
                button.main { "Continue" }
                p.dim { "Nothing changes yet. The next page shows what will happen." }
            }
        })
    }

    pub(super) async fn consequence(
        self,
        action: &Action,
        site: &Site,
        fields: &Fields,
    ) -> Result<Markup, Failure> {
        let cluster = fields.get(CLUSTER.name);
        let held = self.held(site, fields, Some(cluster)).await?;
        let mut changes = Vec::new();
        for field in settings(action).filter(|field| !fields.verbatim(field.name).is_empty()) {
            let value = fields.verbatim(field.name);
            let word = Values::of(field).word(value).map_err(|must| {
                Failure::Usage(format!(
                    "\"{}\" is \"{value}\", it must be {must}",
                    field.label
                ))
            })?;
            changes.push((field, word));
        }
        if self.is_edit() && changes.is_empty() {
            return Err(Failure::Usage(
                "nothing would change: fill in a setting".to_owned(),
            ));
        }
        let changes = Table::of(&changes)
            .text("Setting", |(field, _)| field.label)
            .text("Now", |(field, _)| now(&held, field))
            .text("New", |(_, word)| html! { b { (word) } });
        let name = fields.get(self.what());
        let brokers = Vec::from_iter(held.iter().map(|one| &*one.place.broker)).join(", ");
        Ok(match self {
            Self::EditTopic => html! {
                p { "Topic " (topic_link(name)) " will be changed at " (brokers) ". Its other settings stay." }
                (changes)
                @if held.iter().any(|one| hides_queues(one, fields)) {
                    p.problem { "Consumers will not read all queues that are written to or may hold messages." }
                }
            },
            Self::EditGroup => html! {
                p { "Group " (group_link(name)) " will be changed at each master of cluster " b { (cluster) } ". Its other settings stay." }
                (changes)
            },
            Self::DeleteTopic => {
                let messages = messages(site, name, &held).await?;
                let groups = site
                    .cx
                    .admin
                    .groups_of_topic(name)
                    .await
                    .unwrap_or_default();
                html! {
                    p { "Topic " (topic_link(name)) " will be deleted at " (brokers) ", with its " b { (count(messages, "message")) } ". This cannot be undone." }
                    @if !groups.is_empty() { p { "It is consumed by " (count(groups.len() as i64, "group")) "." } }
                }
            }
            Self::DeleteGroup => {
                let members = all_connections(&site.cx, name, None).await;
                let members = members.map_or(0, |found| found.connection_set.len());
                let dead = messages(site, &name::dlq_topic(name), &held).await?;
                html! {
                    p { "Group " (group_link(name)) " will be deleted at " (brokers) ", with its retries and the "
                        b { (count(dead, "message")) } " in its dead-letter topic. This cannot be undone." }
                    p { @if fields.get(DELETE_OFFSETS.name) == "true" { "Its offsets will be deleted too." } @else { "Its offsets stay." } }
                    @if members > 0 {
                        p.problem { "It has " (count(members as i64, "member")) ". Stop its consumers first, or they may create it again." }
                    }
                }
            }
        })
    }
}

/// Whether a topic will have fewer queues to read from than before, or than it has to write to.
fn hides_queues(held: &Held, fields: &Fields) -> bool {
    let old = |key: &str| held.values[key].as_i64().unwrap_or(0);
    let new = |key: &str| fields.number(key).unwrap_or(old(key));
    new("readQueueNums") < new("writeQueueNums").max(old("readQueueNums"))
}

/// The number of messages that these masters hold in a topic.
async fn messages(site: &Site, topic: &str, held: &[Held]) -> Result<i64, Failure> {
    match site
        .cx
        .admin
        .topic_stats(topic)
        .await
        .map_err(Failure::from)
    {
        Ok(mut stats) => {
            let is_here = |broker: &str| held.iter().any(|one| one.place.broker == broker);
            stats
                .offset_table
                .retain(|queue, _| is_here(&queue.broker_name));
            Ok(Total::of(&stats).messages)
        }
        Err(failure) if failure.kind() == FailureKind::NotFound => Ok(0),
        Err(failure) => Err(failure),
    }
}
