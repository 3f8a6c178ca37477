//! The settings workload of the cluster simulation. For each kind of entry in the catalog, it picks one `Setting` and
//! treats it as a register that holds a number. Simulated operators write a setting through any broker, read it from
//! any other, and check the value against the history of writes.

use futures_util::future::join_all;
use minimq_common::properties_file::PropertiesFile;
use minimq_protocol::Command;
use minimq_protocol::body::{
    DeployedFilters, FilterAttachment, QuotaList, SubscriptionGroupConfig, TopicConfig,
};
use minimq_protocol::catalog::broker_keys::CLUSTER_FIELD;
use minimq_protocol::catalog::content::Edits;
use minimq_protocol::catalog::entries::{SetEntry, SetState};
use minimq_protocol::catalog::sets::{CatalogMembership, SETS_FIELD};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{DetachFilterRequest, FilterVersionRequest};

use super::Operator;
use super::model::{Attempt, RoleTerm, Write};
use super::topics::{PERMANENT_TOPIC, topic_request};
use crate::config::BrokerConfig;
use crate::simulation::actors::group_request;
use crate::simulation::model::{FILTERED_GROUP, Outcome};
use crate::simulation::scenario::{ACCOUNT, Access, PASSWORD};

/// A consumer group that is deleted and recreated, and must keep its offsets.
pub(super) const GROUP: &str = "Watched";
/// The key that `Setting::BrokerKey` writes.
const KEY: &str = "maxOffsets";
const FILTER: &str = "chosen";
const FILTER_VERSIONS: i64 = 4;
const MODULE_BYTES: usize = 600;
/// The filter parameter that `Setting::Attachment` writes.
const PARAMETER: &str = "value";
/// Written values start here. Some settings are quotas, and these values are too high to throttle anything.
const FIRST_VALUE: i64 = 1_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Setting {
    /// An attribute of `PERMANENT_TOPIC`. All attributes share one catalog entry, and changing one must not undo
    /// another.
    Attribute(&'static str),
    /// The field `which_broker_when_consume_slowly` of `GROUP`, used to hold an arbitrary number.
    Group,
    /// A parameter of the filter that is attached to `FILTERED_GROUP`.
    Attachment,
    Quota,
    BrokerKey,
    User(&'static str),
    /// Whether this broker set refuses new messages. Only a send can observe this setting.
    Drained(&'static str),
}

impl Setting {
    /// The value of a setting that is unset or deleted.
    pub(super) const ABSENT: i64 = 0;
    /// The value of a yes-or-no setting that is on.
    pub(super) const PRESENT: i64 = 1;

    /// The settings that a request can read back.
    pub(super) fn all(access: Access) -> Vec<Self> {
        let mut all = vec![
            Self::Attribute("send.rate"),
            Self::Attribute("send.bytes"),
            Self::Group,
            Self::Attachment,
            Self::BrokerKey,
        ];
        if access == Access::Users {
            all.extend([Self::Quota, Self::User("billing"), Self::User("shipping")]);
        }
        all
    }
}

fn attribute_change(key: &str, value: i64) -> String {
    match value {
        Setting::ABSENT => format!("-{key}"),
        _ => format!("+{key}={value}"),
    }
}

fn filter_version(value: i64) -> i32 {
    (1 + value % FILTER_VERSIONS) as i32
}

impl Operator {
    pub(super) async fn change_any(mut self) -> Option<()> {
        let setting = self
            .client
            .rng
            .choice(Setting::all(self.client.scenario.access))?;
        let value = match setting {
            Setting::User(_) => self.client.rng.bool().into(),
            _ if self.client.one_in(4) => Setting::ABSENT,
            _ => self.new_value(),
        };
        self.change(setting, value).await
    }

    /// A value that no earlier write has used.
    pub(super) fn new_value(&self) -> i64 {
        FIRST_VALUE + self.model.get().writes.len() as i64
    }

    pub(super) async fn drain_or_resume(mut self) -> Option<()> {
        let drains = self.client.one_in(4);
        self.change(Setting::Drained(self.client.scenario.name), drains.into())
            .await
    }

    pub(super) async fn change(&self, setting: Setting, value: i64) -> Option<()> {
        let index = self.model.get().writes.len();
        self.model.get().writes.push(Write {
            setting,
            value,
            attempt: Attempt::begin(),
        });
        self.client
            .log_event(format!("{setting:?} is to be {value}"));
        let outcome = self.write(setting, value).await.unwrap_or(Outcome::Refused);
        self.client
            .log_event(format!("{setting:?} = {value} is {outcome:?}"));
        self.model.get().writes[index].attempt.end(outcome);
        (outcome == Outcome::Acknowledged).then_some(())
    }

    /// `None` if a preparatory step failed.
    async fn write(&self, setting: Setting, value: i64) -> Option<Outcome> {
        let request = match (setting, value) {
            // `SETS_FIELD` lists the sets whose queue counts the request changes. Leaving it empty changes only the
            // attribute.
            (Setting::Attribute(key), _) => topic_request(PERMANENT_TOPIC)
                .with_ext(SETS_FIELD, "")
                .with_ext("attributes", &attribute_change(key, value)),
            (Setting::Group, Setting::ABSENT) => {
                Command::request(request::DELETE_SUBSCRIPTIONGROUP).with_ext("groupName", GROUP)
            }
            (Setting::Group, _) => group_request(GROUP, value),
            (Setting::Attachment, Setting::ABSENT) => Command::request_with(
                request::DETACH_FILTER,
                &DetachFilterRequest {
                    group: FILTERED_GROUP,
                    topic: PERMANENT_TOPIC,
                },
            ),
            (Setting::Attachment, _) => self.prepare_attachment(value).await?,
            (Setting::BrokerKey, _) => Command::request(request::UPDATE_BROKER_CONFIG)
                .with_ext(CLUSTER_FIELD, "true")
                .with_body(match value {
                    Setting::ABSENT => format!("{KEY}="),
                    _ => format!("{KEY}={value}"),
                }),
            (Setting::Quota, _) => Command::request(request::UPDATE_ACCOUNT_QUOTA)
                .with_ext("account", ACCOUNT)
                .with_ext("attributes", &attribute_change("consume.rate", value)),
            (Setting::User(name), Setting::ABSENT) => {
                Command::request(request::AUTH_DELETE_USER).with_ext("username", name)
            }
            (Setting::User(name), _) => {
                let user = format!(
                    r#"{{"username":"{name}","password":"{PASSWORD}","userType":"Super"}}"#
                );
                Command::request(request::AUTH_CREATE_USER)
                    .with_ext("username", name)
                    .with_body(user.into_bytes())
            }
            (Setting::Drained(set), _) => {
                return self.write_drain_state(set, value == Setting::PRESENT).await;
            }
        };
        Some(self.client.call(request).await.outcome())
    }

    async fn prepare_attachment(&self, value: i64) -> Option<Command> {
        let version = filter_version(value);
        let deploy = Command::request_with(
            request::DEPLOY_FILTER,
            &FilterVersionRequest {
                name: FILTER,
                version,
            },
        );
        self.client
            .call(deploy.with_body(vec![version as u8; MODULE_BYTES]))
            .await
            .ok()?;
        let mut attachment = FilterAttachment::default();
        attachment.group = FILTERED_GROUP.to_owned();
        attachment.topic = PERMANENT_TOPIC.to_owned();
        attachment.name = FILTER.to_owned();
        attachment.version = version;
        attachment
            .parameters
            .insert(PARAMETER.to_owned(), value.to_string());
        Some(Command::request(request::ATTACH_FILTER).with_body(attachment.to_wire()))
    }

    /// Tries to delete a random filter version. The broker must refuse if that version is attached.
    pub(super) async fn delete_filter(mut self) -> Option<()> {
        let header = FilterVersionRequest {
            name: FILTER,
            version: filter_version(self.client.rng.i64(0..)),
        };
        let outcome = self
            .client
            .call_with_header(request::DELETE_FILTER, &header)
            .await
            .outcome();
        self.client
            .log_event(format!("the deletion of {header:?} is {outcome:?}"));
        Some(())
    }

    /// Performs the last step of `mqadmin broker drain`, or `broker resume`. Both write directly to the name servers.
    async fn write_drain_state(&self, set: &str, is_drained: bool) -> Option<Outcome> {
        let content = self.read_catalog().await?;
        let mut entry: SetEntry = content.get(set).unwrap()?;
        // A sealed set refuses new messages.
        entry.sealed = is_drained;
        entry.state = if is_drained {
            SetState::Draining
        } else {
            SetState::Active
        };
        let mut edits = Edits::default();
        edits.set(set, &entry);
        for proposal in content.proposals(edits) {
            if self.catalog.propose(&proposal).await.is_err() {
                return Some(Outcome::Unknown);
            }
        }
        Some(Outcome::Acknowledged)
    }

    async fn filters(&self) -> Option<DeployedFilters> {
        let answer = self
            .client
            .call(Command::request(request::GET_DEPLOYED_FILTERS))
            .await
            .ok()?;
        Some(DeployedFilters::from_json(&answer.body).unwrap())
    }

    /// Returns `Some` if the broker has the module of every attached filter.
    async fn confirm_modules_stored(&self) -> Option<()> {
        let DeployedFilters {
            attached, versions, ..
        } = self.filters().await?;
        let is_stored = |hash: &String| versions.iter().any(|version| version.hash == *hash);
        attached
            .iter()
            .all(|attached| is_stored(&attached.attachment.hash))
            .then_some(())
    }

    /// Returns `None` if the broker is not serving requests, and `Setting::ABSENT` if the setting is unset.
    async fn read(&self, setting: Setting) -> Option<i64> {
        let client = &self.client;
        let read_topic =
            Command::request(request::GET_TOPIC_CONFIG).with_ext("topic", PERMANENT_TOPIC);
        let value = match setting {
            Setting::Attribute(key) => {
                let topic =
                    TopicConfig::from_json(&client.call(read_topic).await.ok()?.body).unwrap();
                topic
                    .attributes
                    .unwrap_or_default()
                    .get(key)
                    .map(|value| value.parse().unwrap())
            }
            Setting::Group => {
                let read = Command::request(request::GET_SUBSCRIPTIONGROUP_CONFIG)
                    .with_ext("group", GROUP);
                let answer = client.call(read).await.0?;
                let default_value =
                    SubscriptionGroupConfig::new(GROUP).which_broker_when_consume_slowly;
                match answer.code {
                    response::SUCCESS => Some(
                        SubscriptionGroupConfig::from_json(&answer.body)
                            .unwrap()
                            .which_broker_when_consume_slowly,
                    )
                    .filter(|value| *value != default_value),
                    response::SUBSCRIPTION_GROUP_NOT_EXIST => None,
                    _ => return None,
                }
            }
            Setting::Attachment => {
                let attached = self.filters().await?.attached.pop();
                attached.map(|attached| attached.attachment.parameters[PARAMETER].parse().unwrap())
            }
            Setting::BrokerKey => {
                // A broker returns its configuration even while it is still catching up with the catalog, when the
                // value may be stale. A successful topic read shows that it is past that stage.
                client.call(read_topic).await.ok()?;
                let answer = client
                    .call(Command::request(request::GET_BROKER_CONFIG))
                    .await
                    .ok()?;
                let keys = PropertiesFile::parse(&answer.body).unwrap();
                let value: i64 = keys.get(KEY).unwrap().parse().unwrap();
                (value != BrokerConfig::default().max_offsets as i64).then_some(value)
            }
            Setting::Quota => {
                let answer = client
                    .call(Command::request(request::GET_QUOTAS))
                    .await
                    .ok()?;
                let mut quotas = QuotaList::from_json(&answer.body)
                    .unwrap()
                    .quotas
                    .into_iter();
                quotas
                    .find(|quota| quota.name == ACCOUNT)
                    .map(|quota| quota.limit)
            }
            Setting::User(name) => match client.call_as(name, read_topic).await.0?.code {
                response::SUCCESS => Some(Setting::PRESENT),
                response::NO_PERMISSION => None,
                _ => return None,
            },
            Setting::Drained(_) => return None,
        };
        Some(value.unwrap_or(Setting::ABSENT))
    }

    pub(super) async fn read_all(&self) -> Option<Vec<i64>> {
        let term = self.term();
        let read = |setting| async move {
            let value = self.read(setting).await?;
            self.check(setting, value, term);
            Some(value)
        };
        let settings = Setting::all(self.client.scenario.access).into_iter();
        join_all(settings.map(read)).await.into_iter().collect()
    }

    /// Like [`Operator::read_all`], but returns `None` until the broker reports that it has applied the whole catalog.
    pub(super) async fn settled_values(&self) -> Option<Vec<i64>> {
        let version = self.read_catalog().await?.version;
        let report = self.membership().await?;
        if report.standing != CatalogMembership::Member
            || !report.is_caught_up
            || report.applied != Some(version)
        {
            self.client.log_event(format!("{report:?}"));
            return None;
        }
        let values = self.read_all().await;
        self.client
            .log_event(format!("the settings are {values:?}"));
        self.confirm_modules_stored().await?;
        values
    }

    /// Panics unless the history of writes and the broker's horizon allow a read to return `value`.
    ///
    /// `term` is the broker's term when the read started. If that term has ended, no write has to be visible.
    pub(super) fn check(&self, setting: Setting, value: i64, term: Option<RoleTerm>) {
        let (model, node) = (self.model.get(), self.client.node());
        let possible = model.possible_values(setting, model.horizon_ms(node, term));
        assert!(
            possible.contains(&value),
            "node {node} serves with {setting:?} = {value}, and not one of {possible:?}: {term:?}"
        );
    }
}
