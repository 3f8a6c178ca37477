//! The topic workload of the cluster simulation. Creates and deletes topics on one broker set or on both, `a` and `b`,
//! sends to them, and checks that the right messages survive.
//!
//! A broker may rightly accept a message for a topic that was just deleted. The checks allow for that with the broker's
//! horizon.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use minimq_protocol::catalog::sets::{SETS_FIELD, TOMBSTONE_FIELD};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    CreateTopicRequest, QueryConsumerOffsetRequest, SendMessageRequest, SendMessageRequestV2,
    SendMessageResponse,
};
use minimq_protocol::message::MessageView;
use minimq_protocol::message::id::OffsetId;
use minimq_protocol::name::AUTO_CREATE_TOPIC;
use minimq_protocol::refusal::FORWARDED;
use minimq_protocol::{Command, perm};

use super::Operator;
use super::model::{Attempt, Deletion, Message};
use super::settings::{GROUP, Setting};
use crate::simulation::actors::{ConsumeStyle, INSPECTOR_GROUP, QueueReader};
use crate::simulation::model::Outcome;

/// The topic that is never deleted.
pub(super) const PERMANENT_TOPIC: &str = "Lasting";
/// Topics that are deleted and recreated. There are several, because deleting a topic again hides the effects of the
/// earlier deletion.
const TRANSIENT_TOPICS: [&str; 4] = ["First", "Second", "Third", "Fourth"];

fn all_topics() -> impl Iterator<Item = &'static str> {
    TRANSIENT_TOPICS.into_iter().chain([PERMANENT_TOPIC])
}

pub(super) fn topic_request(topic: &str) -> Command {
    let header = CreateTopicRequest {
        topic,
        default_topic: AUTO_CREATE_TOPIC,
        read_queue_nums: 1,
        write_queue_nums: 1,
        perm: perm::READ | perm::WRITE,
        topic_filter_type: "SINGLE_TAG",
        ..Default::default()
    };
    Command::request_with(request::UPDATE_AND_CREATE_TOPIC, &header)
}

fn send_request(topic: &str, number: usize) -> Command {
    let header = SendMessageRequestV2(SendMessageRequest {
        producer_group: "Producers",
        topic,
        default_topic: AUTO_CREATE_TOPIC,
        ..SendMessageRequest::default()
    });
    Command::request_with(request::SEND_MESSAGE_V2, &header)
        .with_body(number.to_string().into_bytes())
}

pub(super) fn number_of(message: &MessageView) -> usize {
    str::from_utf8(message.body()).unwrap().parse().unwrap()
}

impl Operator {
    pub(super) async fn create_all_topics(&self) -> Option<()> {
        for topic in all_topics() {
            self.client.call(topic_request(topic)).await.ok()?;
        }
        Some(())
    }

    pub(super) async fn create_topic(mut self) -> Option<()> {
        let topic = self.client.rng.choice(TRANSIENT_TOPICS)?;
        let sets = self.client.rng.choice(["a", "b", "a;b"])?;
        let request = topic_request(topic).with_ext(SETS_FIELD, sets);
        let outcome = self.client.call(request).await.outcome();
        self.client
            .log_event(format!("the creation of {topic} at {sets} is {outcome:?}"));
        Some(())
    }

    /// Deletes a random topic: on the connected set only, or on all sets by a tombstone.
    pub(super) async fn delete_topic(mut self) -> Option<()> {
        let topic = self.client.rng.choice(TRANSIENT_TOPICS)?;
        let only_set = self.client.one_in(3).then_some(self.client.scenario.name);
        let mut request =
            Command::request(request::DELETE_TOPIC_IN_BROKER).with_ext("topic", topic);
        if only_set.is_none() {
            request.ext.push(TOMBSTONE_FIELD, "true");
        }
        let index = self.model.get().deletions.len();
        self.model.get().deletions.push(Deletion {
            topic,
            set: only_set,
            attempt: Attempt::begin(),
        });
        let outcome = self.client.call(request).await.outcome();
        let deletion = &mut self.model.get().deletions[index];
        deletion.attempt.end(outcome);
        self.client.log_event(format!("{deletion:?}"));
        Some(())
    }

    pub(super) async fn send_to_all(self) -> Option<()> {
        let sends = Vec::from_iter(all_topics().map(|topic| self.send(topic)));
        join_all(sends).await.into_iter().collect()
    }

    /// The message's body is its number.
    pub(super) async fn send(&self, topic: &'static str) -> Option<()> {
        let (set, term) = (self.client.scenario.name, self.term());
        let number = self.model.get().messages.len();
        self.model.get().messages.push(Message {
            topic,
            set,
            attempt: Attempt::begin(),
            horizon_ms: 0,
            log_offset: 0,
        });
        let answer = self.client.call(send_request(topic, number)).await;
        let outcome = answer.outcome();
        self.client
            .log_event(format!("message {number} to {topic} is {outcome:?}"));
        self.model.get().messages[number].attempt.end(outcome);
        let answer = answer.0?;
        // A forwarded send was handled by another broker, so this broker's term says nothing about it. Without a term
        // the horizon is 0, which requires nothing.
        let term = term.filter(|_| !answer.ext.contains(FORWARDED));
        let horizon_ms = self.model.get().horizon_ms(self.client.node(), term);
        self.model.get().messages[number].horizon_ms = horizon_ms;
        // The answer shows whether the broker considers its set drained: this refusal means yes, and an acknowledgement
        // means no. `check` asserts that the drain commands so far allow that state.
        if answer.remark().contains("is draining") {
            self.check(Setting::Drained(set), Setting::PRESENT, term);
        }
        (outcome == Outcome::Acknowledged).then_some(())?;
        self.check(Setting::Drained(set), Setting::ABSENT, term);
        let header: SendMessageResponse<'_> = answer.header().unwrap();
        self.model.get().messages[number].log_offset =
            header.msg_id.parse::<OffsetId>().unwrap().physical_offset;
        Some(())
    }

    pub(super) async fn consume_first_message(&self) -> Option<()> {
        self.send(PERMANENT_TOPIC).await?;
        let reader = QueueReader {
            group: GROUP,
            topic: PERMANENT_TOPIC,
            queue_id: 0,
        };
        self.client
            .call(reader.commit_request(1))
            .await
            .ok()
            .map(drop)
    }

    /// Checks that the offset from `consume_first_message` has survived.
    pub(super) async fn check_offset(&self) -> Option<()> {
        let query = QueryConsumerOffsetRequest {
            consumer_group: GROUP,
            topic: PERMANENT_TOPIC,
            ..Default::default()
        };
        let answer = self
            .client
            .call_with_header(request::QUERY_CONSUMER_OFFSET, &query)
            .await
            .0?;
        [response::SUCCESS, response::QUERY_NOT_FOUND]
            .contains(&answer.code)
            .then_some(())?;
        assert_eq!(answer.ext.get("offset"), Some("1"), "the offset of {GROUP}");
        Some(())
    }

    /// Reads all topics of this set. Panics if a deleted message is still there, or if a required one is missing
    /// although retention has not reached it.
    pub(super) async fn check_messages(&mut self) -> Option<()> {
        let mut found = BTreeSet::new();
        for topic in all_topics() {
            let reader = QueueReader {
                group: INSPECTOR_GROUP,
                topic,
                queue_id: 0,
            };
            let mut next = Some(0);
            while let Some(offset) = next {
                let pulled = self
                    .client
                    .pull_at(reader, offset, ConsumeStyle::Reliable)
                    .await?;
                found.extend(pulled.records.iter().map(number_of));
                next = pulled.has_more.then_some(pulled.next_offset);
            }
        }
        let expired_below = self.client.model.get().expiry.log_offset;
        let model = self.model.get();
        for (number, message) in model.messages.iter().enumerate() {
            if found.contains(&number) {
                assert!(
                    !model.must_be_gone(message),
                    "message {number} outlives its topic: {message:?}"
                );
            } else if message.set == self.client.scenario.name
                && message.log_offset >= expired_below
            {
                assert!(
                    !model.must_keep(message),
                    "message {number} is lost: {message:?}"
                );
            }
        }
        Some(())
    }
}
