//! Sends of all kinds, their repeats, and recalls.

use futures_util::future::join_all;
use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::header::{
    RecallMessageRequest, SendMessageRequest, SendMessageRequestV2, SendMessageResponse,
};
use minimq_protocol::message_id::OffsetId;
use minimq_protocol::name::AUTO_CREATE_TOPIC;
use minimq_protocol::properties::{PropertiesBuf, name as property};
use minimq_protocol::sys_flag::message as message_flag;

use crate::simulation::client::Client;
use crate::simulation::host::{LEVELS_MS, START_MS};
use crate::simulation::model::{KEPT, Message, NUMBER, Outcome, Receipt, TOPICS};
use crate::simulation::now_ms;
use crate::simulation::scenario::Selector;

pub(super) const GROUP: &str = "Producers";

/// What a producer sends in each attempt.
#[derive(Clone)]
pub(super) struct Draft {
    pub(super) number: usize,
    pub(super) unique_key: String,
    /// Of a half message: whether it is to commit.
    pub(super) commits: Option<bool>,
    topic: &'static str,
    properties: Vec<(&'static str, String)>,
    body_len: usize,
}

/// The answer `SEND_OK`.
pub(super) struct Stored {
    pub(super) log_offset: i64,
    pub(super) queue_offset: i64,
    queue_id: i32,
    recall_handle: Option<String>,
}

impl Draft {
    pub(super) fn with(mut self, name: &'static str, value: impl ToString) -> Self {
        self.properties.push((name, value.to_string()));
        self
    }

    fn request(&self) -> Command {
        let kind = Selector::kind_of(self.number);
        let mut properties = PropertiesBuf::new();
        properties.push(property::UNIQ_KEY, &self.unique_key);
        properties.push(NUMBER, &self.number.to_string());
        properties.push(property::TAGS, &format!("T{kind}"));
        properties.push("kind", &kind.to_string());
        for (name, value) in &self.properties {
            properties.push(name, value);
        }
        let header = SendMessageRequestV2(SendMessageRequest {
            producer_group: GROUP,
            topic: self.topic,
            default_topic: AUTO_CREATE_TOPIC,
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
    /// A new message, which is due after `delay_ms`.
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

    fn timer(&mut self) -> Draft {
        let delay_ms = self.rng.i64(1..12_000);
        self.draft(delay_ms)
            .with(property::TIMER_DELAY_MS, delay_ms)
    }

    /// Queues one attempt at once, and records its outcome.
    pub(super) fn attempt(&self, draft: &Draft) -> impl Future<Output = Option<Stored>> + use<> {
        let Draft {
            number,
            topic,
            commits,
            ..
        } = *draft;
        let (model, begun_ms) = (self.model.clone(), now_ms());
        model.get().messages[number].sends += 1;
        self.note(format!(
            "message {number} is sent to {topic} with {:.120}",
            format!("{:?}", draft.properties)
        ));
        let call = self.call(draft.request());
        async move {
            let answer = call.await;
            let mut model = model.get();
            model.note(format!("message {number} is {:?}", answer.outcome()));
            let message = &mut model.messages[number];
            message.sends -= usize::from(answer.outcome() == Outcome::Refused);
            let answer = answer.ok()?;
            if commits != Some(false) {
                message.promise = Some(begun_ms..=now_ms());
            }
            let header: SendMessageResponse<'_> = answer.header().unwrap();
            let log_offset = header.msg_id.parse::<OffsetId>().unwrap().physical_offset;
            model.receipts.push(Receipt {
                log_offset,
                answered_ms: now_ms(),
            });
            Some(Stored {
                log_offset,
                queue_offset: header.queue_offset,
                queue_id: header.queue_id,
                recall_handle: answer.ext.get("recallHandle").map(str::to_owned),
            })
        }
    }

    /// The first attempt of a message that may be repeated at any time.
    async fn send(&self, draft: Draft) -> Option<Stored> {
        let attempt = self.attempt(&draft);
        if draft.topic == KEPT {
            self.model.get().notes.repeatable.push(draft);
        }
        attempt.await
    }

    /// One of the last messages for the topic with `dedup.window`, above all one whose outcome is unknown.
    fn recent_draft(&mut self) -> Option<Draft> {
        let wants_unknown = self.rng.bool();
        let model = self.model.get();
        let drafts = model.notes.repeatable.iter().rev();
        let fitting =
            drafts.filter(|draft| !wants_unknown || model.messages[draft.number].promise.is_none());
        fitting.take(self.rng.usize(1..20)).last().cloned()
    }
}

pub(super) async fn send(mut client: Client) -> Option<()> {
    let draft = client.draft(0);
    client.send(draft).await.map(drop)
}

/// Repeats a recent send, perhaps twice in one read.
pub(super) async fn send_again(mut client: Client) -> Option<()> {
    let draft = client.recent_draft()?;
    let count = client.rng.u8(1..=2);
    join_all((0..count).map(|_| client.attempt(&draft))).await;
    Some(())
}

/// Java keeps the unique key when an application changes a message and sends it again.
pub(super) async fn send_changed(mut client: Client) -> Option<()> {
    let Draft {
        unique_key,
        body_len,
        ..
    } = client.recent_draft()?;
    let changed = if client.rng.bool() {
        client
            .draft_for(KEPT, LEVELS_MS[0])
            .with(property::DELAY, 1)
    } else {
        client.draft_for(KEPT, 0)
    };
    client
        .attempt(&Draft {
            unique_key,
            body_len,
            ..changed
        })
        .await
        .map(drop)
}

pub(super) async fn send_with_level(mut client: Client) -> Option<()> {
    let level = client.rng.usize(1..=LEVELS_MS.len());
    let draft = client
        .draft(LEVELS_MS[level - 1])
        .with(property::DELAY, level);
    client.send(draft).await.map(drop)
}

pub(super) async fn send_with_priority(mut client: Client) -> Option<()> {
    let priority = client.rng.i32(0..6);
    let mut draft = client.draft(0);
    let Draft { number, topic, .. } = draft;
    draft.properties.clear();
    client.model.get().messages[number].priority = Some(priority);
    let stored = client
        .send(draft.with(property::PRIORITY, priority))
        .await?;
    let model = client.model.get();
    let mut counts = model.notes.operators.write_queues[topic].iter();
    assert!(
        counts.any(|count| stored.queue_id == priority.min(count - 1)),
        "the queue of message {number}"
    );
    Some(())
}

pub(super) async fn send_timer(mut client: Client) -> Option<()> {
    let draft = client.timer();
    client.send(draft).await.map(drop)
}

/// Recalls a timer, and perhaps sends it again in the same read.
pub(super) async fn send_and_recall(mut client: Client) -> Option<()> {
    let draft = client.timer();
    let Draft { number, topic, .. } = draft;
    let handle = client.attempt(&draft).await?.recall_handle?;
    if client.one_in(32) {
        // The keys of other timers must not hide this one in the index.
        let keys = vec![&*draft.unique_key; 400].join(" ");
        for _ in 0..3 {
            let decoy = client.draft(100).with(property::KEYS, &keys);
            client
                .attempt(&decoy.with(property::TIMER_DELAY_MS, 100))
                .await;
        }
    }
    client.pause_up_to(4_000).await;
    // A former master passes the requests on.
    if client.connection.is_closed() {
        client = client.reconnect().await?;
    }
    let header = RecallMessageRequest {
        producer_group: None,
        topic,
        recall_handle: &handle,
    };
    let recall = client.ask(request::RECALL_MESSAGE, &header);
    let again = (topic == KEPT && client.rng.bool()).then(|| client.attempt(&draft));
    let outcome = recall.await.outcome();
    client.note(format!("the recall of message {number} is {outcome:?}"));
    if outcome != Outcome::Refused {
        let message = &mut client.model.get().messages[number];
        message.promise = None;
        message.may_be_recalled = true;
        message.sends -= usize::from(outcome == Outcome::Acknowledged);
    }
    again?.await.map(drop)
}
