//! What operators do: they change topics, groups and filters, and replay dead letters.

use bytes::Bytes;
use minimq_common::acl::internal::Rights;
use minimq_protocol::body::{
    FilterAttachment, FullTopic, SubscriptionGroupConfig, TopicConfig, attribute_changes,
};
use minimq_protocol::header::{
    FilterVersionRequest, HandleDeadLettersRequest, UpdateConsumerOffsetRequest, ranges_text,
};

use crate::base::Refusal;
use crate::log::PendingChange;

use super::audit::{assert_same, content_of};
use super::model::{CHANGING, FILTERED, GROUPS, RETRIES, TOPICS};
use super::{Client, Request, Work};

/// The kinds of work, and how often each is chosen.
pub(super) const WORK: &[(Work, usize)] = &[
    (change_topic, 1),
    (super::floors::purge, 1),
    (change_group, 1),
    (change_account_quota, 1),
    (replay_dead_letters, 1),
    (deploy_filter, 1),
    (set_offset_beyond_end, 1),
];

const MOST_QUEUES: i32 = 4;
/// The group whose settings are changed and compared.
const WATCHED: &str = "Watched";

impl Client {
    /// Makes a call, and fails if it is refused and has changed the tables all the same.
    pub(super) fn unchanged_if_refused<T>(
        &self,
        what: &str,
        call: impl FnOnce() -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let tables = self.broker.log.tables();
        // Reading the tables takes long, and a broker that takes messages rarely refuses.
        let before = self
            .broker
            .log
            .refuse_messages()
            .is_err()
            .then(|| content_of(tables));
        let outcome = call();
        if let (Some(before), Err(refusal)) = (before, &outcome)
            && !refusal
                .remark
                .starts_with("only a part of the request is done")
        {
            assert_same(
                &before,
                &content_of(tables),
                &format!("{what} is refused ({})", refusal.remark),
            );
        }
        outcome
    }

    fn set_topic(&self, name: &str, read: i32, write: i32) -> Result<PendingChange, Refusal> {
        let topic = TopicConfig {
            read_queue_nums: read,
            write_queue_nums: write,
            ..TopicConfig::new(name)
        };
        let mut topic = FullTopic::from(topic);
        if name == TOPICS[0] {
            topic.extras.attributes =
                attribute_changes("+dedup.window=3600,+message.type=PRIORITY").ok();
        }
        if self.model.get().archive.is_used {
            let attributes = topic.extras.attributes.get_or_insert_default();
            attributes.insert("+reserve.time".to_owned(), "720".to_owned());
        }
        self.unchanged_if_refused("a topic", || {
            self.broker.catalog.set_topics(
                vec![topic],
                &minimq_common::acl::internal::Rights::UNLIMITED,
            )
        })
    }

    fn set_group(&self, group: SubscriptionGroupConfig) -> Result<PendingChange, Refusal> {
        let group = SubscriptionGroupConfig {
            retry_max_times: RETRIES,
            ..group
        };
        let (change, _) = self.unchanged_if_refused("a group", || {
            self.broker.catalog.set_groups(vec![group.into()])
        })?;
        Ok(change)
    }

    /// Deploys a version, and attaches it for both topics.
    fn attach_filter(&self, version: i32) -> Result<PendingChange, Refusal> {
        let filters = &self.broker.filters;
        let header = FilterVersionRequest {
            name: "third",
            version,
        };
        let module = Bytes::from(vec![version as u8; 600]);
        let mut change =
            self.unchanged_if_refused("a filter", || filters.deploy(&header, &module))?;
        for topic in TOPICS {
            let mut attachment = FilterAttachment::default();
            attachment.group = FILTERED.to_owned();
            attachment.topic = topic.to_owned();
            attachment.name = header.name.to_owned();
            attachment.version = version;
            attachment.on_error = "pass".to_owned();
            change = self.unchanged_if_refused("an attachment", || filters.attach(attachment))?;
        }
        Ok(change)
    }

    async fn set_up(&self) -> Result<(), Refusal> {
        for topic in TOPICS {
            drop(self.set_topic(topic, 1, 1)?);
        }
        for group in GROUPS {
            drop(self.set_group(SubscriptionGroupConfig::new(group))?);
        }
        self.attach_filter(1)?.wait(&self.broker.log).await
    }
}

pub(super) fn set_up(client: Client) -> Request {
    Box::pin(async move {
        if client.set_up().await.is_ok() {
            client.model.get().is_set_up = true;
        }
    })
}

/// Deletes a topic, or creates it, or changes the number of its queues. Queues that are read never become fewer.
fn change_topic(mut client: Client) -> Request {
    Box::pin(async move {
        let topic = client.rng.choice(TOPICS).unwrap();
        if topic != TOPICS[0] && client.rng.u8(..4) == 0 {
            client.model.get().deletions_begun += 1;
            let was_there = client.broker.topics.contains(topic);
            let deleted = client.unchanged_if_refused("the deletion of a topic", || {
                client.broker.catalog.delete_topic(topic, || {})
            });
            if let Err(refusal) = &deleted {
                let is_there = client.broker.topics.contains(topic);
                assert_eq!(was_there, is_there, "half deleted: {}", refusal.remark);
            }
            client
                .model
                .get()
                .note(format!("{topic} is deleted: {}", deleted.is_ok()));
            return;
        }
        let before = client
            .broker
            .topics
            .get(topic)
            .map_or(1, |known| known.read_queue_nums);
        let write = client.rng.i32(1..=MOST_QUEUES);
        let _ = client.set_topic(topic, before.max(write), write);
    })
}

/// Deletes a group, or changes a setting. A master has each change of that setting that was confirmed, or a later one.
fn change_group(mut client: Client) -> Request {
    Box::pin(async move {
        if client.rng.u8(..4) == 0 {
            let removes_offsets = client.rng.bool();
            let _ = client.unchanged_if_refused("the deletion of a group", || {
                client
                    .broker
                    .catalog
                    .delete_group(CHANGING, removes_offsets)
            });
            return;
        }
        let found = client
            .broker
            .groups
            .get(WATCHED)
            .map_or(0, |group| group.which_broker_when_consume_slowly);
        let confirmed = client.model.get().setting_confirmed;
        client.model.get().setting_tried += 1;
        let setting = client.model.get().setting_tried;
        let group = SubscriptionGroupConfig {
            which_broker_when_consume_slowly: setting,
            ..SubscriptionGroupConfig::new(WATCHED)
        };
        let Ok(change) = client.set_group(group) else {
            return;
        };
        if change.wait(&client.broker.log).await.is_ok() {
            assert!(
                found >= confirmed,
                "the master had the setting {found}, though {confirmed} was confirmed"
            );
            let mut model = client.model.get();
            model.setting_confirmed = model.setting_confirmed.max(setting);
        }
    })
}

/// Raises the quota of an account. A master has each quota that was confirmed, or a later one.
fn change_account_quota(client: Client) -> Request {
    Box::pin(async move {
        let table = &client.broker.log.tables().account_quotas;
        let found = table.limit("tenant", "send.rate").unwrap_or(0);
        let confirmed = client.model.get().quota_confirmed;
        client.model.get().quota_tried += 1;
        let quota = client.model.get().quota_tried;
        let changes = attribute_changes(&format!("+send.rate={quota}")).unwrap();
        let change = client.unchanged_if_refused("a quota", || {
            client.broker.quotas.change_account("tenant", &changes)
        });
        if let Ok(change) = change
            && change.wait(&client.broker.log).await.is_ok()
        {
            assert!(
                found >= confirmed,
                "the master had the quota {found}, though {confirmed} was confirmed"
            );
            let mut model = client.model.get();
            model.quota_confirmed = model.quota_confirmed.max(quota);
        }
    })
}

/// Replays the oldest open letter of a group, which then has to get the message again.
fn replay_dead_letters(mut client: Client) -> Request {
    Box::pin(async move {
        let group = client.rng.choice(GROUPS).unwrap();
        let retries = &client.broker.retries;
        let Some(first) = retries
            .open_letters(group)
            .ok()
            .and_then(|open| Some(open.first()?.start))
        else {
            return;
        };
        let offsets = ranges_text(std::slice::from_ref(&(first..first + 1)));
        let header = HandleDeadLettersRequest {
            group,
            offsets: &offsets,
            replay: true,
        };
        client.model.get().replayed.insert(group);
        let replayed = retries.handle_letters(&header, &Rights::UNLIMITED);
        client.model.get().note(format!(
            "letter {first} of {group} is replayed: {}",
            replayed.is_ok()
        ));
    })
}

fn deploy_filter(mut client: Client) -> Request {
    Box::pin(async move {
        let version = client.rng.i32(1..=3);
        let _ = client.attach_filter(version);
    })
}

/// Gives a group an offset that its queue never reaches, as a file of another broker may. The group must skip nothing.
fn set_offset_beyond_end(mut client: Client) -> Request {
    Box::pin(async move {
        if client.rng.u8(..8) > 0 {
            return;
        }
        let commit = UpdateConsumerOffsetRequest {
            consumer_group: CHANGING,
            topic: TOPICS[0],
            queue_id: 0,
            commit_offset: 1_000_000,
            bname: None,
        };
        let committed = client.broker.positions.commit(&commit, 2, false);
        client.model.get().note(format!(
            "{CHANGING} is set beyond the end: {}",
            committed.is_ok()
        ));
    })
}
