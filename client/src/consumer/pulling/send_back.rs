//! Retries or dead-letters failed messages (`DefaultMQPushConsumerImpl` of RocketMQ 4.9.8) in one of two ways. A
//! *send-back* request asks the broker to requeue its stored record. Alternatively, the client sends a *copy* to the
//! group's retry topic.

use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::body::MessageQueue;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{ConsumerSendMsgBackRequest, LAST_ERROR, error_text, with_error};
use minimq_protocol::message::properties::{PropertiesBuf, name as property};
use minimq_protocol::message::sys_flag;
use minimq_protocol::message::timer::is_timer_property;
use minimq_protocol::name::{self, CLIENT_INNER_PRODUCER_GROUP};

use crate::connection::core::Core;
use crate::consumer::membership::Membership;
use crate::consumer::outcome::Outcome;
use crate::error::{Error, Result};
use crate::message::delivery::Delivery;
use crate::message::outgoing::Outgoing;
use crate::system::clock::ms_text;

const TIMEOUT: Duration = Duration::from_secs(5);
const DEFAULT_RETRIES: i32 = 16;
/// The delay level of a message's first retry. Each further retry is one level higher.
const FIRST_RETRY_LEVEL: i32 = 3;
/// Lets the broker derive the delay from the number of failures.
const BROKERS_CHOICE: i32 = 0;
const DEAD_LETTER_LEVEL: i32 = -1;

/// A broadcasting member cannot send a message back. It passes a failed one only if the application has given up on it.
pub(super) fn skips_in_broadcast(
    membership: &Membership,
    delivery: &Delivery,
    outcome: Outcome,
) -> bool {
    let skips = outcome == Outcome::Reject
        || membership
            .settings
            .is_out_of_retries(delivery.local_retries);
    if skips {
        tracing::warn!(
            id = delivery.id(),
            "a broadcast message that is rejected, or has no retry left, is skipped"
        );
    }
    skips
}

pub(super) struct SendBack<'a> {
    membership: &'a Membership,
    core: &'a Core,
    group: &'a str,
    max_retries: i32,
}

impl<'a> SendBack<'a> {
    pub(super) fn of(membership: &'a Membership) -> Self {
        Self {
            membership,
            core: &membership.core,
            group: &membership.group,
            max_retries: membership.settings.max_retries.unwrap_or(DEFAULT_RETRIES),
        }
    }

    pub(super) async fn failed(&self, delivery: &Delivery, outcome: Outcome) -> Result<()> {
        match outcome {
            Outcome::Done => unreachable!("a consumed message is not sent back"),
            Outcome::Retry => self.retry_at_level(delivery, BROKERS_CHOICE).await,
            Outcome::RetryAfter(delay) => self.retry_after(delivery, delay).await,
            Outcome::RetryAtLevel(level) => self.retry_at_level(delivery, level.max(1)).await,
            Outcome::Reject => self.retry_at_level(delivery, DEAD_LETTER_LEVEL).await,
        }
    }

    /// Asks the broker to redeliver a message after the delay of `level`.
    pub(super) async fn retry_at_level(&self, delivery: &Delivery, level: i32) -> Result<()> {
        let Err(error) = self.request_send_back(delivery, level).await else {
            // The broker's answer does not say whether the message has become a dead letter, so apply the broker's own
            // rule.
            if level < 0 || delivery.record().attempts_used() >= self.max_retries {
                self.membership.report_dead_letter(delivery);
            }
            return Ok(());
        };
        tracing::debug!(
            id = delivery.id(),
            %error,
            "the broker did not take the message back; it is sent as a new message"
        );
        if level < 0 || delivery.attempts_used() >= self.max_retries {
            return self.send_dead_letter(delivery).await;
        }
        let level = match level {
            BROKERS_CHOICE => FIRST_RETRY_LEVEL + delivery.attempts_used(),
            chosen => chosen,
        };
        self.send_retry(delivery, (property::DELAY, level.to_string()))
            .await
    }

    /// The broker's record does not count retries made within this process. If there were any, this first tries to send
    /// a copy with the true count.
    pub(super) async fn dead_letter(&self, delivery: &Delivery) -> Result<()> {
        if delivery.local_retries > 0 && self.send_dead_letter(delivery).await.is_ok() {
            return Ok(());
        }
        self.retry_at_level(delivery, DEAD_LETTER_LEVEL).await
    }

    async fn retry_after(&self, delivery: &Delivery, delay: Duration) -> Result<()> {
        if delivery.attempts_used() >= self.max_retries {
            return self.retry_at_level(delivery, DEAD_LETTER_LEVEL).await;
        }
        // A send-back supports only delay levels, so send a copy with a timer.
        self.send_retry(delivery, (property::TIMER_DELAY_MS, ms_text(delay)))
            .await
    }

    async fn request_send_back(&self, delivery: &Delivery, level: i32) -> Result<()> {
        let queue = delivery.queue();
        let addr = if queue.broker_name.is_empty() {
            delivery.record().store_host().to_string()
        } else {
            self.core.master(&queue.topic, &queue.broker_name).await?
        };
        let (id, topic) = (delivery.id(), self.core.add_namespace(delivery.topic()));
        let header = ConsumerSendMsgBackRequest {
            offset: delivery.record().physical_offset(),
            group: self.group,
            delay_level: level,
            origin_msg_id: Some(&id),
            origin_topic: Some(&topic),
            unit_mode: false,
            max_reconsume_times: Some(self.max_retries),
            bname: Some(&queue.broker_name),
        };
        let mut request = Command::request_with(request::CONSUMER_SEND_MSG_BACK, &header);
        if let Some(text) = delivery.error_to_report() {
            request = request.with_ext(LAST_ERROR, &error_text(&text));
        }
        self.core.call(&addr, request, TIMEOUT).await.map(drop)
    }

    async fn send_retry(&self, delivery: &Delivery, delay_property: (&str, String)) -> Result<()> {
        // The copy's attempt count already includes this failure, so raise the limit by one, or the broker would
        // dead-letter the copy one attempt early.
        let limit = self.max_retries.saturating_add(1);
        self.send_copy(delivery, limit, Some(delay_property)).await
    }

    /// Sends a copy whose retry limit is already reached, so that the broker makes it a dead letter.
    async fn send_dead_letter(&self, delivery: &Delivery) -> Result<()> {
        self.send_copy(delivery, delivery.attempts_used(), None)
            .await?;
        self.membership.report_dead_letter(delivery);
        Ok(())
    }

    /// Sends a copy to the retry topic, at the first broker that accepts it. `limit` is the maximum number of retries.
    async fn send_copy(
        &self,
        delivery: &Delivery,
        limit: i32,
        delay_property: Option<(&str, String)>,
    ) -> Result<()> {
        let record = delivery.record();
        // The copy leaves out the properties that controlled the previous delivery.
        let excluded = [
            property::TRAN_MSG,
            property::DELAY,
            property::RETRY_TOPIC,
            property::RECONSUME_TIME,
            property::MAX_RECONSUME_TIMES,
        ];
        let origin_id = record
            .properties()
            .get(property::ORIGIN_MESSAGE_ID)
            .map_or_else(|| delivery.id(), str::to_owned);
        let mut properties = PropertiesBuf::new();
        properties.extend(record.properties(), |name| {
            !excluded.contains(&name)
                && name != property::ORIGIN_MESSAGE_ID
                && !is_timer_property(name)
        });
        properties.push(property::ORIGIN_MESSAGE_ID, &origin_id);
        properties.push(
            property::RETRY_TOPIC,
            &self.core.add_namespace(delivery.topic()),
        );
        if let Some((name, value)) = &delay_property {
            properties.push(name, value);
        }
        if let Some(text) = delivery.error_to_report() {
            properties = with_error(properties, &text);
        }
        let compression_flags = sys_flag::message::COMPRESSED | sys_flag::message::COMPRESSION_MASK;
        let outgoing = Outgoing {
            topic: name::retry_topic(self.group),
            code: request::SEND_MESSAGE_V2,
            sys_flag: record.sys_flag() & compression_flags,
            flag: record.flag(),
            properties,
            body: record.body_bytes(),
            unique_keys: delivery.id(),
            // Only producers use this field, to check that the broker has the level. The copy's level is in its `DELAY`
            // property, and needs no check, because the broker lowers a level that is too high.
            delay_level: 0,
            is_timed: delay_property.is_some_and(|(name, _)| name != property::DELAY),
            reconsume_times: delivery.attempts_used().saturating_add(1),
            max_reconsume_times: Some(limit),
            ..Outgoing::default()
        };
        let route = self.core.route(&outgoing.topic).await?;
        let mut last_error = Error::no_queue(&outgoing.topic, "send to");
        for (broker, addr) in route.each_broker() {
            if outgoing.is_timed
                && let Err(error) = self.core.require_timer_support(addr, &outgoing.topic).await
            {
                last_error = error;
                continue;
            }
            let queue = MessageQueue::new(&*outgoing.topic, broker, 0);
            let queue_count_if_created = 1;
            let request =
                outgoing.request(CLIENT_INNER_PRODUCER_GROUP, queue_count_if_created, &queue);
            match self.core.remoting.call(addr, request, TIMEOUT).await {
                Ok(answer) if answer.code == response::SUCCESS => return Ok(()),
                // An unconfirmed copy can still be lost, so the original must not be committed.
                Ok(answer) => last_error = Error::refused(addr, &answer),
                Err(error) => last_error = error.into(),
            }
        }
        Err(last_error)
    }
}
