//! The pull consumers. Like stock consumers they pull, commit offsets, and send failed messages back for a retry.
//!
//! Meanwhile an operator deletes and recreates `RECREATED_TOPIC` and `RECREATED_GROUP`, and rewinds `PULL_GROUP`.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use minimq_protocol::body::{ConsumerData, HeartbeatData, SubscriptionData, TopicConfig};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    ConsumerSendMsgBackRequest, GetMaxOffsetRequest, GetTopicConfigRequest, PullMessageRequest,
    PullMessageResponse, QueryConsumerOffsetRequest, SEEK_FIELD, UpdateConsumerOffsetRequest,
};
use minimq_protocol::message::sys_flag::pull as pull_flag;
use minimq_protocol::message::{MessageView, split_records};
use minimq_protocol::{Command, name};
use minimq_remoting::CloseReason;

use super::ConsumeStyle;
use super::operators::BEYOND_THE_END;
use crate::simulation::client::Client;
use crate::simulation::model::{
    DEDUP_TOPIC, FILTERED_GROUP, PULL_GROUP, RECREATED_GROUP, RECREATED_TOPIC, starts_at_end,
};
use crate::simulation::now_ms;

#[derive(Clone, Copy)]
pub(in crate::simulation) struct QueueReader<'t> {
    pub(in crate::simulation) group: &'static str,
    pub(in crate::simulation) topic: &'t str,
    pub(in crate::simulation) queue_id: i32,
}

/// The offsets that a running consumer of `PULL_GROUP` has in memory, by topic and queue id.
pub(super) type RunningOffsets = BTreeMap<(String, i32), i64>;

#[derive(Clone, Copy)]
enum Resume {
    AtStoredOffset,
    /// The consumer has kept running, and continues on a new connection at its offset in `RunningOffsets`.
    FromMemory,
}

pub(in crate::simulation) struct Pulled {
    pub(in crate::simulation) records: Vec<MessageView>,
    pub(in crate::simulation) next_offset: i64,
    pub(in crate::simulation) has_more: bool,
}

impl QueueReader<'_> {
    pub(in crate::simulation) fn commit_request(self, offset: i64) -> Command {
        let header = UpdateConsumerOffsetRequest {
            consumer_group: self.group,
            topic: self.topic,
            queue_id: self.queue_id,
            commit_offset: offset,
            bname: None,
        };
        Command::request_with(request::UPDATE_CONSUMER_OFFSET, &header)
    }
}

impl Client {
    /// The commit log offset below which the topic is known to be purged: a request that starts now must return no
    /// message below it. Returns 0 on a slave, which may lag.
    pub(super) fn purged_below(&self, topic: &str) -> i64 {
        let below = self.model.get().purged_below.get(topic).copied();
        below.filter(|_| self.is_at_master()).unwrap_or(0)
    }

    /// Returns the group's committed offset. If there is none, returns the start or the end of the queue, as the group
    /// is configured.
    async fn start_offset(
        &self,
        QueueReader {
            group,
            topic,
            queue_id,
        }: QueueReader<'_>,
    ) -> Option<i64> {
        let was_at_master = self.is_at_master();
        let query = QueryConsumerOffsetRequest {
            consumer_group: group,
            topic,
            queue_id,
            ..Default::default()
        };
        let mut answer = self
            .call_with_header(request::QUERY_CONSUMER_OFFSET, &query)
            .await
            .0?;
        if answer.code == response::QUERY_NOT_FOUND {
            if !starts_at_end(group, topic) {
                return Some(0);
            }
            // Give up if the broker is a slave: stock consumers query the max offset only from a master.
            was_at_master.then_some(())?;
            self.log_event(format!("{group} starts at the end of queue {queue_id}"));
            let end = GetMaxOffsetRequest {
                topic,
                queue_id,
                bname: None,
            };
            answer = self
                .call_with_header(request::GET_MAX_OFFSET, &end)
                .await
                .ok()?;
        }
        answer.ext.get("offset")?.parse().ok()
    }

    pub(in crate::simulation) async fn pull_at(
        &mut self,
        reader: QueueReader<'_>,
        offset: i64,
        style: ConsumeStyle,
    ) -> Option<Pulled> {
        let QueueReader {
            group,
            topic,
            queue_id,
        } = reader;
        let (language, expression) = self.filter_in(group);
        let is_long_poll = style == ConsumeStyle::Flaky && self.one_in(4);
        let header = PullMessageRequest {
            consumer_group: group,
            topic,
            queue_id,
            queue_offset: offset,
            max_msg_nums: style.batch_size(&mut self.rng),
            sys_flag: pull_flag::SUBSCRIPTION | if is_long_poll { pull_flag::SUSPEND } else { 0 },
            suspend_timeout_millis: 500,
            subscription: Some(expression),
            expression_type: Some(language),
            ..PullMessageRequest::default()
        };
        let purged_below = self.purged_below(topic);
        let answer = self
            .call_with_header(request::PULL_MESSAGE, &header)
            .await
            .0?;
        let header: PullMessageResponse = answer.header().ok()?;
        let records = Vec::from_iter(split_records(answer.body.clone()).map(Result::unwrap));
        assert!(
            records
                .iter()
                .all(|record| record.physical_offset() >= purged_below),
            "{group} pulls a purged message"
        );
        let next_offset = header.next_begin_offset;
        Some(Pulled {
            records,
            next_offset,
            has_more: next_offset != offset && next_offset < header.max_offset,
        })
    }

    async fn consume(
        mut self,
        reader: QueueReader<'_>,
        style: ConsumeStyle,
        resume: Resume,
    ) -> Option<()> {
        let QueueReader {
            group,
            topic,
            queue_id,
        } = reader;
        let _guard = self.try_lock(&format!("{group} {topic} {queue_id}"))?;
        // Keep the simulated operator from deleting the topic while it is being consumed.
        let deletion_lock = self.model.get().actor_state.operators.deletion_lock.clone();
        let _deletion_guard = if topic == RECREATED_TOPIC {
            Some(deletion_lock.try_read().ok()?)
        } else {
            None
        };
        let started_ms = now_ms();
        let queue = (topic.to_owned(), queue_id);
        let mut offset = match resume {
            Resume::AtStoredOffset => self.start_offset(reader).await?,
            Resume::FromMemory => {
                let offset = *self.model.get().actor_state.running_offsets.get(&queue)?;
                // Only consumers send one-way commits, so this one shows the broker that the client is not a tool.
                self.oneway(reader.commit_request(offset))?;
                offset
            }
        };
        loop {
            let pulled = self.pull_at(reader, offset, style).await?;
            // The simulated operator sometimes commits `BEYOND_THE_END`, an offset that no queue reaches, and this
            // consumer has started from it. If the group has been deleted since, the broker no longer knows that offset
            // as the group's, and answers with the end of the queue. Committing that would skip messages, so give up.
            if offset == BEYOND_THE_END
                && self.model.get().actor_state.operators.group_deleted_ms >= started_ms
            {
                return None;
            }
            for record in &pulled.records {
                self.process_delivery(reader, record, style).await?;
            }
            offset = pulled.next_offset;
            if group == PULL_GROUP {
                let running = &mut self.model.get().actor_state.running_offsets;
                running.insert(queue.clone(), offset);
            }
            self.log_event(format!(
                "{group} commits {offset} in queue {queue_id} of {topic}"
            ));
            // For the topic that gets deleted, always wait for the answer, so that the commit is done before the
            // deletion lock is released.
            if topic != RECREATED_TOPIC && self.rng.bool() {
                self.oneway(reader.commit_request(offset))?;
            } else {
                self.call(reader.commit_request(offset)).await;
            }
            if style == ConsumeStyle::Flaky || !pulled.has_more {
                return Some(());
            }
        }
    }

    async fn process_delivery(
        &mut self,
        QueueReader { group, topic, .. }: QueueReader<'_>,
        record: &MessageView,
        style: ConsumeStyle,
    ) -> Option<()> {
        let message_number = self.model.get().record_delivery(group, record);
        // A message that has failed once is likely to fail again.
        let fails_one_in = if record.reconsume_times() > 0 { 2 } else { 4 };
        if style == ConsumeStyle::Reliable || !self.one_in(fails_one_in) {
            self.model
                .get()
                .consumption_mut(group, message_number)
                .is_finished = true;
            return Some(());
        }
        self.model
            .get()
            .consumption_mut(group, message_number)
            .failed_ms
            .get_or_insert(now_ms());
        let header = ConsumerSendMsgBackRequest {
            offset: record.physical_offset(),
            group,
            // Level -1 asks for a dead letter at once.
            delay_level: self.rng.choice([-1, 1, 1, 2])?,
            origin_topic: Some(topic),
            ..Default::default()
        };
        // Sometimes send the request twice, as a consumer does when the answer is late.
        for _ in 0..self.rng.u8(1..=2) {
            self.call_with_header(request::CONSUMER_SEND_MSG_BACK, &header)
                .await
                .ok()?;
        }
        Some(())
    }

    async fn read_queue_count(&self, topic: &str) -> Option<i32> {
        let answer = self
            .call_with_header(request::GET_TOPIC_CONFIG, &GetTopicConfigRequest { topic })
            .await
            .ok()?;
        Some(
            TopicConfig::from_json(&answer.body)
                .unwrap()
                .read_queue_nums,
        )
    }
}

pub(super) async fn pull(mut client: Client) -> Option<()> {
    let group = client
        .rng
        .choice([PULL_GROUP, PULL_GROUP, FILTERED_GROUP, RECREATED_GROUP])?;
    pull_from_any_queue(client, group, Resume::AtStoredOffset).await
}

/// As `pull`, for a consumer that keeps its offset in memory, even if its broker has restarted or its topic has been
/// recreated meanwhile.
pub(super) async fn pull_on(mut client: Client) -> Option<()> {
    let client = client.with_dedicated_connection().await?;
    let connection = client.connection.clone();
    let pulled = pull_from_any_queue(client, PULL_GROUP, Resume::FromMemory).await;
    connection.close(CloseReason::Requested("the consumer is done"));
    pulled
}

/// Pulls one batch of `DEDUP_TOPIC` on the client's own connection.
pub(super) async fn pull_batch(mut client: Client, group: &'static str) -> Option<()> {
    let queue_count = client.read_queue_count(DEDUP_TOPIC).await?;
    let reader = QueueReader {
        group,
        topic: DEDUP_TOPIC,
        queue_id: client.rng.choice(0..queue_count)?,
    };
    client
        .consume(reader, ConsumeStyle::Flaky, Resume::AtStoredOffset)
        .await
}

async fn pull_from_any_queue(
    mut client: Client,
    group: &'static str,
    resume: Resume,
) -> Option<()> {
    let retry_topic = name::retry_topic(group);
    let topic = client
        .rng
        .choice([DEDUP_TOPIC, RECREATED_TOPIC, &retry_topic])?;
    let queue_count = client.read_queue_count(topic).await?;
    let queue_id = client.rng.choice(0..queue_count)?;
    let reader = QueueReader {
        group,
        topic,
        queue_id,
    };
    client.consume(reader, ConsumeStyle::Flaky, resume).await
}

pub(super) async fn seek_back(mut client: Client) -> Option<()> {
    let reader = QueueReader {
        group: PULL_GROUP,
        topic: DEDUP_TOPIC,
        queue_id: 0,
    };
    let queue = (reader.topic.to_owned(), reader.queue_id);
    let offset = *client.model.get().actor_state.running_offsets.get(&queue)?;
    let target = (offset - client.rng.i64(1..4)).max(0);
    client.log_event(format!("{PULL_GROUP} is moved back to {target}"));
    let seek = reader.commit_request(target).with_ext(SEEK_FIELD, "true");
    client.call(seek).await.ok().map(drop)
}

pub(super) async fn drain(
    mut client: Client,
    group: &'static str,
    topic: &'static str,
) -> Option<()> {
    let _guard = client.try_lock(&format!("{group} {topic}"))?;
    for topic in [topic, &name::retry_topic(group)] {
        let queues = 0..client.read_queue_count(topic).await?;
        join_all(queues.map(|queue_id| {
            client.fork().consume(
                QueueReader {
                    group,
                    topic,
                    queue_id,
                },
                ConsumeStyle::Reliable,
                Resume::AtStoredOffset,
            )
        }))
        .await;
    }
    Some(())
}

/// Sends a consumer heartbeat, which also registers the group's SQL filter if it has one.
pub(super) async fn heartbeat(client: Client) -> Option<()> {
    join(&client, PULL_GROUP).await
}

/// Makes the client's connection a member of `group`, with a subscription to `DEDUP_TOPIC`.
pub(super) async fn join(client: &Client, group: &str) -> Option<()> {
    let (language, expression) = client.filter_in(group);
    let subscription = SubscriptionData {
        topic: DEDUP_TOPIC.to_owned(),
        expression_type: language.to_owned(),
        sub_string: expression.to_owned(),
        sub_version: now_ms(),
        ..Default::default()
    };
    let heartbeat = HeartbeatData {
        client_id: format!("member{}", client.connection.id()),
        consumer_data_set: vec![ConsumerData {
            group_name: group.to_owned(),
            subscription_data_set: vec![subscription],
            ..Default::default()
        }],
        ..Default::default()
    };
    client
        .call(Command::request(request::HEART_BEAT).with_body(heartbeat.to_wire()))
        .await
        .ok()
        .map(drop)
}
