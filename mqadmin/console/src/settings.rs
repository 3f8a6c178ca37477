//! The forms and previews of the web console's actions that edit or delete a topic or a consumer group. An edit changes
//! only the settings that were filled in.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use maud::{Markup, html};
use minimq_ops::connection::context::BrokerAddress;
use minimq_ops::failure::Failure;
use minimq_ops::queries::effects::{contents_of_topic, failures_of_groups};
use minimq_ops::queries::lag::is_user_group;
use minimq_ops::queries::members::all_connections;
use minimq_ops::queries::settings::{Settings, of_topic, settings_of_group, value_text};
use minimq_ops::queries::topics::is_broker_topic;
use minimq_protocol::body::MASTER_ID;
use minimq_protocol::perm;

use super::forms::{Action, CLUSTER, Change, DELETE_OFFSETS, Field, MAX_QUEUES, button};
use super::page::{Fields, Table, count, group_link, page_url, topic_link};
use super::site::Site;

enum AllowedValues {
    Numbers(RangeInclusive<i64>),
    /// Each value with its label.
    Choice(&'static [(&'static str, &'static str)]),
}

impl AllowedValues {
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

    /// The label of a valid value. The error describes the allowed values.
    fn label_of(&self, value: &str) -> Result<String, String> {
        match self {
            Self::Numbers(range) => match value.parse() {
                Ok(number) if range.contains(&number) => Ok(value.to_owned()),
                _ => Err(format!("from {} to {}", range.start(), range.end())),
            },
            Self::Choice(all) => {
                let found = all.iter().find(|(known, _)| *known == value);
                let label = found.map(|(_, label)| (*label).to_owned());
                label.ok_or_else(|| "one of the choices".to_owned())
            }
        }
    }
}

struct MasterSettings {
    address: BrokerAddress,
    values: Settings,
}

/// The distinct current values of a setting at the masters, as text such as "4 or 8".
fn current_values(masters: &[MasterSettings], field: &Field) -> String {
    let values = masters
        .iter()
        .map(|master| value_text(master.values.get(field.name)));
    let label = |value: String| AllowedValues::of(field).label_of(&value).unwrap_or(value);
    Vec::from_iter(BTreeSet::from_iter(values.map(label))).join(" or ")
}

/// Every optional field of a form is a setting. The required fields name the cluster, and the topic or group.
fn setting_fields(action: &Action) -> impl Iterator<Item = &Field> {
    action.fields.iter().filter(|field| !field.is_required)
}

pub(super) fn buttons(noun: &str, name: &str) -> Markup {
    html! {
        (button("Edit", &page_url(&format!("/edit-{noun}"), &[(noun, name)])))
        (button("Delete", &page_url(&format!("/delete-{noun}"), &[(noun, name)])))
    }
}

impl Change {
    fn noun(self) -> &'static str {
        match self {
            Self::EditTopic | Self::DeleteTopic => "topic",
            Self::EditGroup | Self::DeleteGroup => "group",
        }
    }

    pub(super) fn tab(self) -> &'static str {
        match self.noun() {
            "topic" => "/topics",
            _ => "/groups",
        }
    }

    pub(super) fn back_url(self, fields: &Fields) -> String {
        let (noun, name) = (self.noun(), fields.get(self.noun()));
        match self.is_edit() {
            true => page_url(&format!("/{noun}"), &[("name", name)]),
            false => self.tab().to_owned(),
        }
    }

    /// Reads the settings from the masters that have the topic or group, in one cluster or in all. Fails if there is no
    /// such master.
    async fn read_settings(
        self,
        site: &Site,
        fields: &Fields,
        cluster: Option<&str>,
    ) -> Result<Vec<MasterSettings>, Failure> {
        let (cx, noun) = (&site.cx, self.noun());
        let name = fields.required(noun)?;
        let mut addresses = cx.list_brokers(cluster).await?;
        let is_reserved = match noun {
            "topic" => is_broker_topic(name, &addresses),
            _ => !is_user_group(name),
        };
        if is_reserved {
            return Err(Failure::Usage(format!(
                "{noun} {name} belongs to the brokers; the console changes only your own {noun}s"
            )));
        }
        addresses.retain(|address| address.id == MASTER_ID);
        let answers = cx.map_concurrently(&addresses, async |address| {
            Ok::<_, Failure>(if noun == "topic" {
                let topic = cx.admin.topic_config(&address.addr, name).await?;
                topic.map(|mut topic| {
                    // Keep only what the form offers.
                    topic.perm &= perm::READ | perm::WRITE;
                    topic.attributes = None;
                    of_topic(&topic)
                })
            } else {
                let group = cx.admin.group_config(&address.addr, name).await?;
                group.as_ref().map(settings_of_group)
            })
        });
        let mut masters = Vec::new();
        for (address, answer) in addresses.iter().zip(answers.await) {
            masters.extend(answer?.map(|values| MasterSettings {
                address: address.clone(),
                values,
            }));
        }
        if masters.is_empty() {
            return Err(Failure::NotFound(format!(
                "no master has {noun} {name}; the list of {noun}s shows those that exist"
            )));
        }
        Ok(masters)
    }

    pub(super) async fn form(
        self,
        action: &Action,
        site: &Site,
        fields: &Fields,
    ) -> Result<Markup, Failure> {
        let masters = self.read_settings(site, fields, None).await?;
        let clusters: BTreeSet<&str> = masters
            .iter()
            .map(|master| &*master.address.cluster)
            .collect();
        let (noun, name) = (self.noun(), fields.get(self.noun()));
        Ok(html! {
            form.form method="post" action=(action.path) {
                input type="hidden" name=(noun) value=(name);
                p {
                    @if noun == "topic" { "Topic " (topic_link(name)) } @else { "Group " (group_link(name)) }
                    @if self.is_edit() { ". A setting that you leave empty stays as it is." }
                }
                label {
                    (CLUSTER.label)
                    select name=(CLUSTER.name) {
                        @for cluster in clusters { option selected[cluster == fields.get(CLUSTER.name)] { (cluster) } }
                    }
                }
                @for field in setting_fields(action) {
                    @let given = fields.get(field.name);
                    label {
                        (field.label)
                        @if self.is_edit() { span.dim { " (now " (current_values(&masters, field)) ")" } }
                        @match AllowedValues::of(field) {
                            AllowedValues::Numbers(range) => input type="number" name=(field.name)
                                value=[fields.number(field.name)] min=(range.start()) max=(range.end());
                            AllowedValues::Choice(all) => select name=(field.name) {
                                @if self.is_edit() { option value="" { "unchanged" } }
                                @for (value, label) in all {
                                    option value=(value) selected[*value == given] { (label) }
                                }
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

    pub(super) async fn preview_effect(
        self,
        action: &Action,
        site: &Site,
        fields: &Fields,
    ) -> Result<Markup, Failure> {
        let cluster = fields.get(CLUSTER.name);
        let masters = self.read_settings(site, fields, Some(cluster)).await?;
        let mut changes = Vec::new();
        for field in setting_fields(action).filter(|field| !fields.verbatim(field.name).is_empty())
        {
            let value = fields.verbatim(field.name);
            let label = AllowedValues::of(field)
                .label_of(value)
                .map_err(|allowed| {
                    Failure::Usage(format!(
                        "\"{}\" is \"{value}\", it must be {allowed}",
                        field.label
                    ))
                })?;
            changes.push((field, label));
        }
        if self.is_edit() && changes.is_empty() {
            return Err(Failure::Usage(
                "nothing would change: fill in a setting".to_owned(),
            ));
        }
        let changes = Table::of(&changes)
            .text("Setting", |(field, _)| field.label)
            .text("Now", |(field, _)| current_values(&masters, field))
            .text("New", |(_, label)| html! { b { (label) } });
        let name = fields.get(self.noun());
        let brokers =
            Vec::from_iter(masters.iter().map(|master| &*master.address.broker_name)).join(", ");
        Ok(match self {
            Self::EditTopic => html! {
                p { "Topic " (topic_link(name)) " will be changed at " (brokers) ". Its other settings stay." }
                (changes)
                @if masters.iter().any(|master| leaves_unread_queues(master, fields)) {
                    p.problem { "Consumers will not read all queues that are written to or may hold messages." }
                }
            },
            Self::EditGroup => html! {
                p {
                    "Group " (group_link(name)) " will be changed at each master of cluster " b { (cluster) }
                    ". Its other settings stay."
                }
                (changes)
            },
            Self::DeleteTopic => {
                let contents = contents_of_topic(&site.cx, &addresses_of(&masters), name).await?;
                let groups = site
                    .cx
                    .admin
                    .groups_of_topic(name)
                    .await
                    .unwrap_or_default();
                html! {
                    p {
                        "Topic " (topic_link(name)) " will be deleted at " (brokers) ", with "
                        b { (contents) } ". This cannot be undone."
                    }
                    @if !groups.is_empty() { p { "It is consumed by " (count(groups.len() as i64, "group")) "." } }
                }
            }
            Self::DeleteGroup => {
                let members = all_connections(&site.cx, name, None).await;
                let members = members.map_or(0, |found| found.connection_set.len());
                let failures =
                    failures_of_groups(&site.cx, &addresses_of(&masters), &[name.to_owned()]).await;
                html! {
                    p {
                        "Group " (group_link(name)) " will be deleted at " (brokers) ", with "
                        b { (failures) } ". This cannot be undone."
                    }
                    p {
                        @if fields.get(DELETE_OFFSETS.name) == "true" {
                            "Its offsets will be deleted too."
                        } @else {
                            "Its offsets stay."
                        }
                    }
                    @if members > 0 {
                        p.problem {
                            "It has " (count(members as i64, "member"))
                            ". Stop its consumers first, or they may create it again."
                        }
                    }
                }
            }
        })
    }
}

/// Whether the edit would leave queues that consumers do not read.
fn leaves_unread_queues(master: &MasterSettings, fields: &Fields) -> bool {
    let old = |key: &str| master.values[key].as_i64().unwrap_or(0);
    let new = |key: &str| fields.number(key).unwrap_or(old(key));
    let queues_in_use = new("writeQueueNums").max(old("readQueueNums"));
    new("readQueueNums") < queues_in_use
}

fn addresses_of(masters: &[MasterSettings]) -> Vec<String> {
    Vec::from_iter(masters.iter().map(|master| master.address.addr.clone()))
}
