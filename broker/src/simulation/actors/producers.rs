//! The producers: plain, delayed, timed and priority sends, resends, and recalls.

use futures_util::future::join_all;
use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::header::{
    RecallMessageRequest, SendMessageRequest, SendMessageRequestV2, SendMessageResponse,
};
use minimq_protocol::message::id::OffsetId;
use minimq_protocol::message::properties::{PropertiesBuf, name as property};
use minimq_protocol::message::sys_flag::message as message_flag;
use minimq_protocol::name::AUTO_CREATE_TOPIC;

use crate::simulation::client::Client;
use crate::simulation::host::{DELAY_LEVELS_MS, START_MS};
use crate::simulation::model::{
    AcknowledgedSend, DEDUP_TOPIC, Message, NUMBER_PROPERTY, Outcome, TOPICS,
};
use crate::simulation::now_ms;
use crate::simulation::scenario::Selector;

pub(super) const PRODUCER_GROUP: &str = "Producers";
pub(super) const NO_DELAY_MS: i64 = 0;

/// The content of a message, which is the same in every attempt to send it.
#[derive(Clone)]
pub(super) struct Draft {
    /// The message's index in the model.
    pub(super) number: usize,
    pub(super) unique_key: String,
    /// For a half message, whether its transaction will commit. `None` for other messages.
    pub(super) commits: Option<bool>,
    topic: &'static str,
    properties: Vec<(&'static str, String)>,
    body_len: usize,
}

pub(super) struct SendResult {
    pub(super) log_offset: i64,
    pub(super) queue_offset: i64,
    queue_id: i32,
    recall_handle: Option<String>,
}

impl Draft {
    pub(super) fn with_property(mut self, name: &'static str, value: impl ToString) -> Self {
        self.properties.push((name, value.to_string()));
        self
    }

    fn request(&self) -> Command {
        // Subscriptions filter by this value, as a tag or as an SQL property.
        let kind = Selector::kind_of(self.number);
        let mut properties = PropertiesBuf::new();
        properties.push(property::UNIQ_KEY, &self.unique_key);
        properties.push(NUMBER_PROPERTY, &self.number.to_string());
        properties.push(property::TAGS, &format!("T{kind}"));
        properties.push("kind", &kind.to_string());
        for (name, value) in &self.properties {
            properties.push(name, value);
        }
        let header = SendMessageRequestV2(SendMessageRequest {
            producer_group: PRODUCER_GROUP,
            topic: self.topic,
            default_topic: AUTO_CREATE_TOPIC,
            // The broker chooses the queue.
            queue_id: -1,
            sys_flag: self
                .commits
                .map_or(0, |_| message_flag::TRANSACTION_PREPARED),
            born_timestamp: START_MS + now_ms(),
            properties: Some(properties.as_str()),
            ..SendMessageRequest::default()
        });
        Command::request_with(request::SEND_MESSAGE_V2, &header)
            .with_body(vec![b'.'; self.body_len])
    }
}

impl Client {
    /// Adds a new message to the model, due after `delay_ms`, and returns its draft.
    pub(super) fn draft_for(&mut self, topic: &'static str, delay_ms: i64) -> Draft {
        let messages = &mut self.model.get().messages;
        let number = messages.len();
        messages.push(Message {
            topic,
            first_sent_ms: now_ms(),
            due_ms: Some(now_ms() + delay_ms),
            ..Message::default()
        });
        Draft {
            number,
            unique_key: format!("ID{number}"),
            commits: None,
            topic,
            properties: vec![(property::SHARDING_KEY, self.rng.u8(..5).to_string())],
            body_len: self.rng.usize(1..400),
        }
    }

    pub(super) fn draft(&mut self, delay_ms: i64) -> Draft {
        let topic = self.rng.choice(TOPICS).unwrap();
        self.draft_for(topic, delay_ms)
    }

    fn timer_draft(&mut self) -> Draft {
        let delay_ms = self.rng.i64(1..12_000);
        self.draft(delay_ms)
            .with_property(property::TIMER_DELAY_MS, delay_ms)
    }

    /// Queues a send immediately, before the future is polled. The future records the outcome in the model, and yields
    /// `None` unless the send succeeded.
    pub(super) fn attempt_send(
        &self,
        draft: &Draft,
    ) -> impl Future<Output = Option<SendResult>> + use<> {
        let Draft {
            number,
            topic,
            commits,
            ..
        } = *draft;
        let (model, started_ms) = (self.model.clone(), now_ms());
        model.get().messages[number].effective_sends += 1;
        self.log_event(format!(
            "message {number} is sent to {topic} with {:.120}",
            format!("{:?}", draft.properties)
        ));
        let call = self.call(draft.request());
        async move {
            let answer = call.await;
            let mut model = model.get();
            model.log_event(format!("message {number} is {:?}", answer.outcome()));
            let message = &mut model.messages[number];
            message.effective_sends -= usize::from(answer.outcome() == Outcome::Refused);
            let answer = answer.ok()?;
            let will_roll_back = commits == Some(false);
            // After an acknowledgement the broker must deliver the message.
            if !will_roll_back {
                message.promise = Some(started_ms..=now_ms());
            }
            let header: SendMessageResponse<'_> = answer.header().unwrap();
            let log_offset = header.msg_id.parse::<OffsetId>().unwrap().physical_offset;
            model.acknowledged_sends.push(AcknowledgedSend {
                log_offset,
                answered_ms: now_ms(),
            });
            Some(SendResult {
                log_offset,
                queue_offset: header.queue_offset,
                queue_id: header.queue_id,
                recall_handle: answer.ext.get("recallHandle").map(str::to_owned),
            })
        }
    }

    /// Sends a message for the first time. If its topic deduplicates, other actors may resend it from now on.
    async fn send(&self, draft: Draft) -> Option<SendResult> {
        let attempt = self.attempt_send(&draft);
        if draft.topic == DEDUP_TOPIC {
            self.model.get().actor_state.resendable_drafts.push(draft);
        }
        attempt.await
    }

    /// Picks a recent message of the deduplicating topic. Half of the time, considers only messages that the broker is
    /// not obliged to deliver.
    fn recent_draft(&mut self) -> Option<Draft> {
        let only_unacknowledged = self.rng.bool();
        let model = self.model.get();
        let drafts = model.actor_state.resendable_drafts.iter().rev();
        let candidates = drafts
            .filter(|draft| !only_unacknowledged || model.messages[draft.number].promise.is_none());
        candidates.take(self.rng.usize(1..20)).last().cloned()
    }
}

pub(super) async fn send(mut client: Client) -> Option<()> {
    let draft = client.draft(NO_DELAY_MS);
    client.send(draft).await.map(drop)
}

pub(super) async fn send_again(mut client: Client) -> Option<()> {
    let draft = client.recent_draft()?;
    let count = client.rng.u8(1..=2);
    join_all((0..count).map(|_| client.attempt_send(&draft))).await;
    Some(())
}

/// Sends a different message with a recent unique key, as the Java client does when an application modifies a message
/// and sends it again.
pub(super) async fn send_changed(mut client: Client) -> Option<()> {
    let Draft {
        unique_key,
        body_len,
        ..
    } = client.recent_draft()?;
    let changed = if client.rng.bool() {
        client
            .draft_for(DEDUP_TOPIC, DELAY_LEVELS_MS[0])
            .with_property(property::DELAY, 1)
    } else {
        client.draft_for(DEDUP_TOPIC, NO_DELAY_MS)
    };
    client
        .attempt_send(&Draft {
            unique_key,
            body_len,
            ..changed
        })
        .await
        .map(drop)
}

pub(super) async fn send_with_delay_level(mut client: Client) -> Option<()> {
    let level = client.rng.usize(1..=DELAY_LEVELS_MS.len());
    let draft = client
        .draft(DELAY_LEVELS_MS[level - 1])
        .with_property(property::DELAY, level);
    client.send(draft).await.map(drop)
}

pub(super) async fn send_with_priority(mut client: Client) -> Option<()> {
    let priority = client.rng.i32(0..6);
    let mut draft = client.draft(NO_DELAY_MS);
    let Draft { number, topic, .. } = draft;
    // Remove the sharding key, so that the priority alone determines the queue.
    draft.properties.clear();
    client.model.get().messages[number].priority = Some(priority);
    let stored = client
        .send(draft.with_property(property::PRIORITY, priority))
        .await?;
    let model = client.model.get();
    // The queue id must be the priority, capped at the last queue, for one of the queue counts that the topic has had.
    let mut queue_counts = model.actor_state.operators.write_queues[topic].iter();
    assert!(
        queue_counts.any(|count| stored.queue_id == priority.min(count - 1)),
        "the queue of message {number}"
    );
    Some(())
}

pub(super) async fn send_timer(mut client: Client) -> Option<()> {
    let draft = client.timer_draft();
    client.send(draft).await.map(drop)
}

pub(super) async fn send_and_recall(mut client: Client) -> Option<()> {
    let draft = client.timer_draft();
    let Draft { number, topic, .. } = draft;
    let handle = client.attempt_send(&draft).await?.recall_handle?;
    if client.one_in(32) {
        // Flood the key index with this timer's key. The recall must still find the timer.
        let keys = vec![&*draft.unique_key; 400].join(" ");
        for _ in 0..3 {
            let decoy = client.draft(100).with_property(property::KEYS, &keys);
            client
                .attempt_send(&decoy.with_property(property::TIMER_DELAY_MS, 100))
                .await;
        }
    }
    client.pause_up_to(4_000).await;
    // Stay on the old connection even after a failover: a former master forwards requests to its successor.
    if client.connection.is_closed() {
        client = client.reconnect().await?;
    }
    let header = RecallMessageRequest {
        producer_group: None,
        topic,
        recall_handle: &handle,
    };
    let recall = client.call_with_header(request::RECALL_MESSAGE, &header);
    let resend = (topic == DEDUP_TOPIC && client.rng.bool()).then(|| client.attempt_send(&draft));
    let outcome = recall.await.outcome();
    client.log_event(format!("the recall of message {number} is {outcome:?}"));
    // The recall may have taken effect, so the broker no longer has to deliver the message.
    if outcome != Outcome::Refused {
        let message = &mut client.model.get().messages[number];
        message.promise = None;
        message.may_be_recalled = true;
        message.effective_sends -= usize::from(outcome == Outcome::Acknowledged);
    }
    resend?.await.map(drop)
}
