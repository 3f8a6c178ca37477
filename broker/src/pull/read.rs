//! Reading for a pull, and its answer.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use minimq_protocol::body::{MessageQueue, OffsetMovedEvent};
use minimq_protocol::code::response;
use minimq_protocol::header::PullMessageResponse;
use minimq_protocol::name;
use minimq_protocol::properties::{PropertiesBuf, name as property};
use minimq_remoting::Responder;
use minimq_store::{Author, Blocking, GetRequest, GetResult, GetStatus, QueueOffset, ReadError};

use crate::broker::Broker;
use crate::config::BrokerConfig;
use crate::durable::append_one;
use crate::filter::stored_bits::Wanted;
use crate::request::Refusal;
use crate::send::own_message;

use super::plan::Plan;

/// What a read brought.
pub(super) struct Got {
    pub(super) result: GetResult,
    pub(super) records: Vec<Bytes>,
}

pub(super) fn unreadable(error: &ReadError) -> Refusal {
    Refusal::error(format!("store getMessage return null: {error}"))
}

/// The remark of a pull's answer.
pub(super) fn status_name(status: GetStatus) -> &'static str {
    match status {
        GetStatus::Found => "FOUND",
        GetStatus::NoMatchedMessage => "NO_MATCHED_MESSAGE",
        GetStatus::MessageWasRemoving => "MESSAGE_WAS_REMOVING",
        GetStatus::OffsetFoundNull => "OFFSET_FOUND_NULL",
        GetStatus::OffsetOverflowBadly => "OFFSET_OVERFLOW_BADLY",
        GetStatus::OffsetOverflowOne => "OFFSET_OVERFLOW_ONE",
        GetStatus::OffsetTooSmall => "OFFSET_TOO_SMALL",
        GetStatus::NoMessageInQueue => "NO_MESSAGE_IN_QUEUE",
    }
}

impl Plan {
    pub(super) fn read(&self, broker: &Broker, blocking: Blocking) -> Result<Got, ReadError> {
        let is_stale = broker.new_queues.is_stale(
            (&self.group, self.connection),
            &self.topic,
            self.queue_id,
            self.offset,
        );
        let request = GetRequest {
            topic: &self.topic,
            queue_id: self.queue_id,
            // An offset of a deleted topic is outside of this queue, however long that is.
            offset: QueueOffset(if is_stale { i64::MAX } else { self.offset }),
            max_count: self.max_count,
            max_bytes: self.max_bytes,
        };
        let mut records = Vec::new();
        let keys = broker.config.get();
        let registered = &*broker.registered_filters;
        let mut wanted = Wanted::new(&self.filter);
        if keys.store.enable_consume_queue_ext {
            wanted = wanted.with_bits(registered, &self.topic, &self.group);
        }
        if keys.broker.filter_support_retry {
            wanted = wanted.with_retry(registered, &self.topic);
        }
        let begun = Instant::now();
        let reader = broker.store.reader();
        let mut result = reader.get(&request, &mut wanted, blocking, &mut records)?;
        if !wanted.holds(registered, &self.topic, &self.group) {
            records.clear();
            let mut wanted = Wanted::new(&self.filter);
            result = reader.get(&request, &mut wanted, blocking, &mut records)?;
        }
        // After a restart or a failover, only an offset beyond the end shows that it belongs to a deleted topic.
        let was_deleted = || {
            *self.group != *name::TOOLS_CONSUMER_GROUP
                && broker
                    .store
                    .queues()
                    .deleted_topics()
                    .iter()
                    .any(|(name, _)| **name == *self.topic)
        };
        let is_moved_to_end = result.status == GetStatus::OffsetOverflowBadly
            && result.next_begin_offset == result.max_offset;
        if is_moved_to_end {
            result.next_begin_offset = if is_stale || was_deleted() {
                result.min_offset
            } else {
                self.offset_within(broker, &result)
            };
        }
        let time = begun.elapsed();
        broker.stats.store.get_took(result.count, time);
        self.figures.took(time.as_millis() as i64);
        Ok(Got { result, records })
    }

    /// Where a consumer goes on that has asked for an offset beyond the end of its queue, so that its group skips no message.
    fn offset_within(&self, broker: &Broker, result: &GetResult) -> QueueOffset {
        let next = broker
            .store
            .log_store()
            .next_queue_offset(&self.topic, self.queue_id);
        // The messages up to its offset may exist, and only be missing in this queue so far.
        if self.offset <= next.get() || broker.config.get().is_slave() {
            return result.max_offset;
        }
        match broker
            .offsets
            .get(&self.group, &self.topic, self.queue_id)
            .map(QueueOffset)
        {
            Some(stored) if stored <= result.max_offset => stored.max(result.min_offset),
            Some(_) => result.min_offset,
            None => result.max_offset,
        }
    }

    pub(super) fn answer(
        &self,
        broker: &Arc<Broker>,
        config: &BrokerConfig,
        got: &Got,
    ) -> (i32, PullMessageResponse) {
        let result = &got.result;
        if result.count > 0 {
            broker.stats.got(&self.figures, result.count, result.bytes);
        }
        self.figures.pulled_to(result.next_begin_offset.get());
        let (normal, slow) = self.suggested;
        let mut suggested = match (
            config.broker.slave_read_enable,
            result.suggest_pulling_from_slave,
        ) {
            (false, _) => 0,
            (true, true) => slow,
            (true, false) => normal,
        };
        let mut code = self.code_of(result.status);
        if code == response::PULL_OFFSET_MOVED {
            if config.is_slave() && !config.store.offset_check_in_slave {
                (code, suggested) = (response::PULL_RETRY_IMMEDIATELY, normal);
            } else if self.offset > result.max_offset.get() && broker.awaits_messages() {
                // The consumer keeps its offset, and tries again after a pause.
                code = response::SERVICE_NOT_AVAILABLE;
            } else {
                self.tell_offset_moved(broker, result.next_begin_offset.get());
            }
        }
        let header = PullMessageResponse {
            suggest_which_broker_id: suggested,
            next_begin_offset: result.next_begin_offset.get(),
            min_offset: result.min_offset.get(),
            max_offset: result.max_offset.get(),
        };
        (code, header)
    }

    /// An event for operators in `OFFSET_MOVED_EVENT`.
    fn tell_offset_moved(&self, broker: &Arc<Broker>, offset_new: i64) {
        if broker.config.get().is_slave() {
            return;
        }
        let event = OffsetMovedEvent {
            consumer_group: self.group.to_string(),
            message_queue: MessageQueue::new(&*self.topic, &broker.identity.name, self.queue_id),
            offset_new,
            offset_request: self.offset,
        };
        let group = self.group.clone();
        broker.in_background(move |broker| {
            let mut properties = PropertiesBuf::new();
            properties.push(property::TAGS, &group);
            properties.push(property::KEYS, &group);
            let (now_ms, host) = (broker.clock.now_ms(), broker.identity.store_host);
            let body = event.to_wire();
            let topic = name::OFFSET_MOVED_TOPIC;
            let message = own_message(topic, 0, (now_ms, host), &body, &properties);
            let stored = append_one(&broker.store, Author::Producer, message);
            if let Err(error) = stored {
                tracing::warn!(%error, "the event of a moved offset was not stored");
            }
        });
    }

    /// Reads on this thread, which may wait for the disk, and answers.
    fn read_and_respond(self, broker: &Arc<Broker>, responder: Responder) {
        match self.read(broker, Blocking::Allowed) {
            Ok(got) => self.respond(broker, responder, got),
            Err(error) => {
                let refusal = unreadable(&error);
                responder.refuse(refusal.code, &refusal.remark);
            }
        }
    }

    /// Answers after a read that was not allowed to wait. If it needs the disk, another thread repeats it.
    pub(super) fn respond_or_read_from_disk(
        self,
        broker: &Arc<Broker>,
        responder: Responder,
        got: Result<Got, ReadError>,
    ) {
        match got {
            Ok(got) => self.respond(broker, responder, got),
            Err(ReadError::WouldBlock) => {
                let broker = broker.clone();
                tokio::task::spawn_blocking(move || self.read_and_respond(&broker, responder));
            }
            Err(error) => {
                let what = self.describe(responder.request());
                responder.refuse(response::SYSTEM_ERROR, &format!("{what} failed: {error}"));
            }
        }
    }

    pub(super) fn respond(self, broker: &Arc<Broker>, responder: Responder, got: Got) {
        if self.needs_verdicts(broker, &got) {
            tokio::spawn(self.sift_and_respond(broker.clone(), responder, got));
        } else {
            self.respond_with_all(broker, responder, &got);
        }
    }

    pub(super) fn respond_with_all(&self, broker: &Arc<Broker>, responder: Responder, got: &Got) {
        let (code, header) = self.answer(broker, &broker.config.to_arc(), got);
        responder.respond_head(
            code,
            Some(status_name(got.result.status)),
            Some(&header),
            &got.records,
        );
    }
}
