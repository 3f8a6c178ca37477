//! Actors that change topics, groups, quotas and filters, as operators would.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::join_all;
use minimq_protocol::body::{FilterAttachment, QuotaList, SubscriptionGroupConfig};
use minimq_protocol::code::request;
use minimq_protocol::header::{
    CreateTopicRequest, DeleteSubscriptionGroupRequest, FilterVersionRequest,
    GetSubscriptionGroupConfigRequest,
};
use minimq_protocol::{Command, name, perm};
use tokio::sync::RwLock;

use crate::base::DEFAULT_MASTER_WAIT;
use crate::simulation::client::Client;
use crate::simulation::host::START_MS;
use crate::simulation::model::{
    DEDUP_TOPIC, FILTERED_GROUP, GROUPS, Outcome, RECREATED_GROUP, RECREATED_TOPIC, RETRIES,
    Removal, RemovalScope, TOPICS,
};
use crate::simulation::now_ms;
use crate::simulation::scenario::{ACCOUNT, Access};
use crate::simulation::world::QUIET_TICK;

use super::dead_letters::INSPECTOR_GROUP;
use super::pulls::QueueReader;

/// The group whose settings are changed and compared.
const WATCHED_GROUP: &str = "Watched";
/// How long a new master waits for the catalog: the default of `catalogWaitMillis`.
const CATALOG_WAIT_MS: i64 = 10_000;
/// An offset that no queue reaches.
pub(super) const BEYOND_THE_END: i64 = 1_000_000;

#[derive(Default)]
pub(super) struct OperatorState {
    /// The numbers of write queues that each topic may have had.
    pub(super) write_queues: BTreeMap<&'static str, BTreeSet<i32>>,
    /// Pull consumers hold this lock for reading. An operator takes it for writing, to stop them while their topic is
    /// deleted.
    pub(super) deletion_lock: Arc<RwLock<()>>,
    /// The latest time at which a deletion of `RECREATED_GROUP` may have removed its offsets.
    pub(super) group_deleted_ms: i64,
    /// The values that each setting may have now: the last acknowledged one, and those of later writes whose outcome is
    /// unknown.
    possible_values: BTreeMap<&'static str, Vec<i64>>,
}

/// Creates or updates a group. `setting` is an arbitrary value that can be read back.
pub(in crate::simulation) fn group_request(name: &str, setting: i64) -> Command {
    update_group(SubscriptionGroupConfig {
        retry_max_times: RETRIES,
        which_broker_when_consume_slowly: setting,
        ..SubscriptionGroupConfig::new(name)
    })
}

fn update_group(group: SubscriptionGroupConfig) -> Command {
    Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_body(group.to_wire())
}

impl Client {
    /// Pipelines the requests, so that the broker reads them together. Returns `None` unless all succeed.
    async fn call_all(&self, requests: Vec<Command>) -> Option<()> {
        let answers = join_all(requests.into_iter().map(|request| self.call(request))).await;
        answers
            .into_iter()
            .try_for_each(|answer| answer.ok().map(drop))
    }

    /// The read queue count is the highest write queue count so far, so it never decreases.
    fn topic_request(&self, topic: &'static str, write_queues: i32) -> Command {
        let mut model = self.model.get();
        let counts = model
            .actor_state
            .operators
            .write_queues
            .entry(topic)
            .or_default();
        counts.insert(write_queues);
        let attributes = [
            (topic == DEDUP_TOPIC).then_some("+dedup.window=3600,+message.type=PRIORITY"),
            (topic == RECREATED_TOPIC && self.scenario.orders_by_default)
                .then_some("+message.type=FIFO"),
            self.scenario.uses_archive.then_some("+reserve.time=720"),
        ];
        let attributes = Vec::from_iter(attributes.into_iter().flatten()).join(",");
        let header = CreateTopicRequest {
            topic,
            default_topic: name::AUTO_CREATE_TOPIC,
            read_queue_nums: *counts.last().unwrap(),
            write_queue_nums: write_queues,
            perm: perm::READ | perm::WRITE,
            topic_filter_type: "SINGLE_TAG",
            attributes: Some(&attributes),
            ..Default::default()
        };
        Command::request_with(request::UPDATE_AND_CREATE_TOPIC, &header)
    }

    async fn attach_filter(&self, version: i32) -> Option<()> {
        let header = FilterVersionRequest {
            name: "chosen",
            version,
        };
        let deploy = Command::request_with(request::DEPLOY_FILTER, &header);
        self.call(deploy.with_body(vec![version as u8; 600]))
            .await
            .ok()?;
        let attach = |topic: &str| {
            let mut attachment = FilterAttachment::default();
            attachment.group = FILTERED_GROUP.to_owned();
            attachment.topic = topic.to_owned();
            attachment.name = header.name.to_owned();
            attachment.version = version;
            attachment.on_error = self.scenario.filter.on_error.to_owned();
            Command::request(request::ATTACH_FILTER).with_body(attachment.to_wire())
        };
        self.call_all(TOPICS.map(attach).into()).await
    }

    async fn delete_or_purge(&self, topic: &'static str, scope: RemovalScope) -> Outcome {
        let purge = Command::request(request::PURGE_TOPIC);
        let request = match scope {
            RemovalScope::Everything => Command::request(request::DELETE_TOPIC_IN_BROKER),
            RemovalScope::Arrived => purge,
            RemovalScope::ArrivedBefore(before_ms) => {
                purge.with_ext("before", &(START_MS + before_ms).to_string())
            }
        };
        let index = self.model.get().removals.len();
        self.model.get().removals.push(Removal {
            topic,
            scope,
            started_ms: now_ms(),
            answered_ms: None,
            outcome: Outcome::Unknown,
        });
        // A slave forwards a topic deletion to its master.
        let is_forwarded = scope == RemovalScope::Everything && !self.is_at_master();
        let outcome = self.call(request.with_ext("topic", topic)).await.outcome();
        self.log_event(format!(
            "the removal of {scope:?} from {topic} is {outcome:?}"
        ));
        let removal = &mut self.model.get().removals[index];
        // A forwarded deletion that got no answer may still take effect later, so record a later end time. With a
        // catalog, a new master may hold the request until it has loaded the catalog. Without one, the request may
        // reach the master one simulation tick after the slave has failed, behind sends that wait for slaves.
        let max_delay_ms = match outcome {
            Outcome::Unknown if is_forwarded && self.scenario.has_catalog => CATALOG_WAIT_MS,
            Outcome::Unknown if is_forwarded => {
                (QUIET_TICK + DEFAULT_MASTER_WAIT).as_millis() as i64
            }
            _ => 0,
        };
        removal.answered_ms = Some(now_ms() + max_delay_ms);
        removal.outcome = outcome;
        outcome
    }

    /// Reads a setting and writes a new value. If a master answered the read, asserts that the value is one that the
    /// model considers possible. Settings start at 0.
    async fn verify_and_change_setting(
        &self,
        name: &'static str,
        read: Command,
        parse_value: fn(&[u8]) -> i64,
        write: fn(i64) -> Command,
    ) -> Option<()> {
        let _guard = self.try_lock(name)?;
        let was_at_master = self.is_at_master();
        let found = parse_value(&self.call(read).await.ok()?.body);
        let value = now_ms();
        let outcome = self.call(write(value)).await.outcome();
        let mut model = self.model.get();
        let possible = model
            .actor_state
            .operators
            .possible_values
            .entry(name)
            .or_insert(vec![0]);
        assert!(
            !was_at_master || possible.contains(&found),
            "the setting of {name} is {found}, and not one of {possible:?}"
        );
        match outcome {
            Outcome::Acknowledged => *possible = vec![value],
            Outcome::Unknown => possible.push(value),
            Outcome::Refused => {}
        }
        Some(())
    }
}

/// Does nothing if the topics and groups are already set up, or if another actor is changing topics.
pub(super) async fn set_up(client: Client) -> Option<()> {
    let _guard = client
        .try_lock("topics")
        .filter(|_| !client.model.get().is_set_up)?;
    let queues = client.scenario.initial_queues;
    let mut requests = Vec::from(TOPICS.map(|topic| client.topic_request(topic, queues)));
    requests.extend(
        GROUPS
            .into_iter()
            .chain([WATCHED_GROUP, INSPECTOR_GROUP])
            .map(
                |group| match client.model.get().retries_without_limit(group) {
                    true => update_group(SubscriptionGroupConfig::new(group)),
                    false => group_request(group, 0),
                },
            ),
    );
    client.call_all(requests).await?;
    // Start each group at offset 0. Skip this if the scenario adds this broker set to a running cluster: the new set
    // must learn of the groups from the existing set.
    if !client.scenario.joins_later {
        let commit_zero = |group| {
            QueueReader {
                group,
                topic: DEDUP_TOPIC,
                queue_id: 0,
            }
            .commit_request(0)
        };
        client.call_all(GROUPS.map(commit_zero).into()).await?;
    }
    client.attach_filter(1).await?;
    client.model.get().is_set_up = true;
    Some(())
}

pub(super) async fn change_topic(mut client: Client) -> Option<()> {
    let _guard = client.try_lock("topics")?;
    let topic = client.rng.choice(TOPICS)?;
    if topic == RECREATED_TOPIC && client.one_in(4) {
        let deletion_lock = client
            .model
            .get()
            .actor_state
            .operators
            .deletion_lock
            .clone();
        let _consumers_paused = deletion_lock.write().await;
        client
            .delete_or_purge(topic, RemovalScope::Everything)
            .await;
        let recreates_now = client.rng.bool();
        recreates_now.then_some(())?;
    }
    let queues = client.rng.i32(1..=client.scenario.max_queues);
    client
        .call(client.topic_request(topic, queues))
        .await
        .ok()
        .map(drop)
}

/// Purges a topic, or its older messages. Does so rarely, because a purge would hide the loss of a message.
pub(super) async fn purge(mut client: Client) -> Option<()> {
    client.one_in(6).then_some(())?;
    let topic = client.rng.choice(TOPICS)?;
    if !client.one_in(3) {
        let before_ms = now_ms() - client.rng.i64(0..10_000);
        client
            .delete_or_purge(topic, RemovalScope::ArrivedBefore(before_ms))
            .await;
        return Some(());
    }
    // A full purge must remove at least every message that was acknowledged before it began.
    let last_acknowledged_offset = client
        .model
        .get()
        .acknowledged_sends
        .iter()
        .map(|receipt| receipt.log_offset)
        .max()?;
    if client.delete_or_purge(topic, RemovalScope::Arrived).await == Outcome::Acknowledged {
        client
            .model
            .get()
            .purged_below
            .insert(topic, last_acknowledged_offset + 1);
    }
    Some(())
}

pub(super) async fn change_group(mut client: Client) -> Option<()> {
    if client.one_in(4) {
        let header = DeleteSubscriptionGroupRequest {
            group_name: RECREATED_GROUP,
            remove_offset: client.rng.bool(),
            clean_offset: None,
        };
        client.log_event(format!("{header:?}"));
        // Until the answer arrives, the deletion may take effect at any time.
        client.model.get().actor_state.operators.group_deleted_ms = i64::MAX;
        let answer = client
            .call_with_header(request::DELETE_SUBSCRIPTIONGROUP, &header)
            .await;
        client.model.get().actor_state.operators.group_deleted_ms = now_ms();
        return answer.ok().map(drop);
    }
    let read = Command::request_with(
        request::GET_SUBSCRIPTIONGROUP_CONFIG,
        &GetSubscriptionGroupConfigRequest {
            group: WATCHED_GROUP,
        },
    );
    let parse_value = |body: &[u8]| {
        SubscriptionGroupConfig::from_json(body)
            .unwrap()
            .which_broker_when_consume_slowly
    };
    client
        .verify_and_change_setting(WATCHED_GROUP, read, parse_value, |value| {
            group_request(WATCHED_GROUP, value)
        })
        .await
}

pub(super) async fn change_account_quota(client: Client) -> Option<()> {
    (client.scenario.access != Access::Open).then_some(())?;
    let parse_value = |body: &[u8]| {
        QuotaList::from_json(body)
            .unwrap()
            .quotas
            .first()
            .map_or(0, |quota| quota.limit)
    };
    let write = |value| {
        Command::request(request::UPDATE_ACCOUNT_QUOTA)
            .with_ext("account", ACCOUNT)
            .with_ext("attributes", &format!("+send.rate={value}"))
    };
    client
        .verify_and_change_setting(
            ACCOUNT,
            Command::request(request::GET_QUOTAS),
            parse_value,
            write,
        )
        .await
}

pub(super) async fn deploy_filter(mut client: Client) -> Option<()> {
    let version = client.rng.i32(1..=3);
    client.attach_filter(version).await
}

/// Commits an offset that the queue never reaches, as an offset file copied from another broker might contain. The
/// group must still skip no message.
pub(super) async fn set_offset_beyond_end(mut client: Client) -> Option<()> {
    client.one_in(8).then_some(())?;
    client.log_event(format!("{RECREATED_GROUP} is set beyond the end"));
    let reader = QueueReader {
        group: RECREATED_GROUP,
        topic: DEDUP_TOPIC,
        queue_id: 0,
    };
    client
        .call(reader.commit_request(BEYOND_THE_END))
        .await
        .ok()
        .map(drop)
}
