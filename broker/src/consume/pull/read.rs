//! Reads the messages for a pull and sends the response. The steps are:
//!
//! 1. `read` tries without blocking.
//! 2. If it would block, `respond_or_read_from_disk` repeats the read on another thread, or from the archive.
//! 3. `respond` waits for the quota or a filter server, if necessary.
//! 4. `respond_if_allowed` checks the access rights again, and sends the response.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use minimq_protocol::body::{MASTER_ID, MessageQueue, OffsetMovedEvent};
use minimq_protocol::code::response;
use minimq_protocol::header::PullMessageResponse;
use minimq_protocol::message::properties::{PropertiesBuf, name as property};
use minimq_protocol::message::split_records;
use minimq_protocol::name;
use minimq_remoting::Responder;
use minimq_store::{Author, Blocking, GetRequest, GetResult, GetStatus, QueueOffset, ReadError};
use tokio::time::Instant;

use super::Pulls;
use super::plan::PullPlan;
use crate::base::{Refusal, in_thread, spawn};
use crate::config::BrokerConfig;
use crate::consume::positions::{GroupQueue, History, Redirect};
use crate::consume::retries::drop_passed_letters;
use crate::log::records::{append_one, internal_message};
use crate::selector::PullMatcher;

/// How long a pull may keep reading while its filters reject every message.
pub(super) const SCAN_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) struct PullRead {
    pub(crate) result: GetResult,
    pub(crate) records: Vec<Bytes>,
}

pub(crate) fn read_refusal(error: &ReadError) -> Refusal {
    Refusal::error(format!("store getMessage return null: {error}"))
}

/// The remark of a pull's answer.
pub(crate) fn status_name(status: GetStatus) -> &'static str {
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

impl PullPlan {
    /// Reads the messages that match the pull's tag or SQL filter. If the requested offset is beyond the queue's end,
    /// the result has the offset at which to resume.
    pub(crate) fn read(&self, pulls: &Pulls, blocking: Blocking) -> Result<PullRead, ReadError> {
        let history = pulls.positions.history_of(&self.topic);
        if let Some(Redirect::Move(offset)) = self.redirect {
            return Ok(self.moved_to(pulls, offset));
        } else if history.is_recreated_since(self.history) && self.offset > 0 {
            // The topic was created again while the pull waited.
            return Ok(self.moved_to(pulls, 0));
        }
        let queue = GroupQueue::new(&self.group, &self.topic, self.queue_id);
        let request = GetRequest {
            topic: &self.topic,
            queue_id: self.queue_id,
            offset: QueueOffset(self.offset),
            max_count: self.max_count,
            max_bytes: self.max_bytes,
        };
        let mut records = Vec::new();
        let started = Instant::now();
        let deadline = started + SCAN_TIMEOUT;
        let contest = pulls
            .clients
            .contest((&self.group, &self.topic), &self.reader);
        let mut result = match &contest {
            Some(contest) => {
                contest.read_until(deadline, &pulls.store, &request, blocking, &mut records)?
            }
            None => self.read_by_own_filter(pulls, deadline, &request, blocking, &mut records)?,
        };
        // What a contest drops is no loss, even if the pull itself has no filter.
        if contest.is_none() || result.status == GetStatus::OffsetTooSmall {
            pulls
                .positions
                .count_skipped(queue, request.offset.get(), &self.filter, &result);
        }
        drop_passed_letters(&self.group, &self.topic, &mut result, &mut records);
        let is_beyond_end = result.status == GetStatus::OffsetOverflowBadly
            && result.next_begin_offset == result.max_offset;
        if is_beyond_end {
            result.next_begin_offset = self.corrected_offset(pulls, &result);
        }
        let time = started.elapsed();
        pulls.stats.store.get_took(result.count, time);
        self.stats.took(time.as_millis() as i64);
        Ok(PullRead { result, records })
    }

    fn read_by_own_filter(
        &self,
        pulls: &Pulls,
        deadline: Instant,
        request: &GetRequest<'_>,
        blocking: Blocking,
        records: &mut Vec<Bytes>,
    ) -> Result<GetResult, ReadError> {
        let config = pulls.config.get();
        let registered = &*pulls.registered_filters;
        let mut matcher = PullMatcher::new(&self.filter);
        if config.store.enable_consume_queue_ext {
            matcher = matcher.with_bits(registered, &self.topic, &self.group);
        }
        // The group has one registered filter for a topic, which must not drop the retries of a member with another.
        if config.broker.filter_support_retry && !pulls.clients.has_differing_filters(&self.group) {
            matcher = matcher.with_retry(registered, &self.topic);
        }
        let result = matcher.read_until(deadline, &pulls.store, request, blocking, records)?;
        if matcher.holds(registered, &self.topic, &self.group) {
            return Ok(result);
        }
        // The stored bits were computed for the group's registered SQL filter. That filter has changed during the read,
        // so read again without them.
        records.clear();
        PullMatcher::new(&self.filter).read_until(
            deadline,
            &pulls.store,
            request,
            blocking,
            records,
        )
    }

    /// The result of a read that only tells the consumer another offset.
    fn moved_to(&self, pulls: &Pulls, next: i64) -> PullRead {
        let reader = pulls.store.reader();
        let result = GetResult {
            status: GetStatus::OffsetOverflowBadly,
            next_begin_offset: QueueOffset(next),
            min_offset: reader.min_offset(&self.topic, self.queue_id),
            max_offset: reader.max_offset(&self.topic, self.queue_id),
            count: 0,
            bytes: 0,
            behind_bytes: 0,
            suggest_pulling_from_slave: false,
        };
        let records = Vec::new();
        PullRead { result, records }
    }

    /// The offset at which a consumer resumes after asking for one beyond the end of its queue, chosen so that its
    /// group skips no message.
    fn corrected_offset(&self, pulls: &Pulls, result: &GetResult) -> QueueOffset {
        // If the topic was recreated, the offset may belong to the old topic, so a consumer goes to the queue's start.
        // Admin tools are exempt: they ask beyond the end just to find the end.
        let is_consumer = *self.group != *name::TOOLS_CONSUMER_GROUP;
        let was_recreated = self.history.is_recreated_since(History::default());
        if is_consumer && was_recreated {
            return result.min_offset;
        }
        let next_offset_in_log = pulls
            .store
            .log_store()
            .next_queue_offset(&self.topic, self.queue_id);
        // A committed offset beyond the queue's end shows that replication lag is not the cause.
        let may_be_lagging_slave = pulls.config.get().is_slave()
            && !pulls
                .positions
                .is_stored_beyond_end(&self.group, &self.topic, self.queue_id);
        // The messages up to the requested offset may exist, and just not be dispatched or replicated to this queue
        // yet.
        if self.offset <= next_offset_in_log.get() || may_be_lagging_slave {
            return result.max_offset;
        }
        // The offset is wrong. Resume at the committed offset, or at the queue's start if the committed offset is
        // beyond the end too. A consumer without a committed offset resumes where the queue ended at the last fork, if
        // there was one.
        match pulls
            .offsets
            .get(&self.group, &self.topic, self.queue_id)
            .map(QueueOffset)
        {
            Some(committed) if committed <= result.max_offset => committed.max(result.min_offset),
            Some(_) => result.min_offset,
            None => is_consumer
                .then(|| pulls.positions.end_at_last_fork(&self.topic, self.queue_id))
                .flatten()
                .map_or(result.max_offset, QueueOffset),
        }
    }

    /// Records how far the group has read, and which offsets its filters have dropped before and after the returned
    /// messages.
    pub(super) fn record_progress(&self, pulls: &Pulls, read: &PullRead) {
        let (progress, next) = (&self.stats.pulled, read.result.next_begin_offset.get());
        progress.record_read(self.offset..next);
        // Nothing was filtered out.
        if next.saturating_sub(self.offset) <= read.result.count as i64 {
            return;
        }
        let offsets_in = |records: &Bytes| {
            split_records(records.clone())
                .map_while(Result::ok)
                .map(|message| message.queue_offset())
        };
        let first = read
            .records
            .first()
            .and_then(|records| offsets_in(records).next());
        let last = read
            .records
            .last()
            .and_then(|records| offsets_in(records).last());
        let committed = pulls
            .offsets
            .get(&self.group, &self.topic, self.queue_id)
            .unwrap_or(0);
        progress.record_dropped(self.offset..first.unwrap_or(next), committed);
        if let Some(last) = last {
            progress.record_dropped(last.saturating_add(1)..next, committed);
        }
    }

    /// Records statistics, quota use and progress, and returns the response's code and header.
    pub(crate) fn prepare_response(
        &self,
        pulls: &Arc<Pulls>,
        config: &BrokerConfig,
        read: &PullRead,
    ) -> (i32, PullMessageResponse) {
        let result = &read.result;
        if result.count > 0 {
            pulls.stats.got(&self.stats, result.count, result.bytes);
        }
        if let Some(grant) = &self.grant {
            grant.set_used(result.count);
        }
        self.record_progress(pulls, read);
        let (default_broker_id, catch_up_broker_id) = self.suggested_brokers;
        let mut suggested = match (
            config.broker.slave_read_enable,
            result.suggest_pulling_from_slave,
        ) {
            (false, _) => MASTER_ID,
            (true, true) => catch_up_broker_id,
            (true, false) => default_broker_id,
        };
        let mut code = self.response_code(result.status);
        let mut next_begin_offset = result.next_begin_offset.get();
        // The offset is outside the queue. A slave may just differ from its master, so by default it only asks the
        // consumer to retry.
        if code == response::PULL_OFFSET_MOVED {
            if config.is_slave() && !config.store.offset_check_in_slave {
                code = response::PULL_RETRY_IMMEDIATELY;
                suggested = default_broker_id;
                // The master may still have old messages that this slave lacks, but none below the topic's low
                // watermark. So the consumer can safely skip ahead to the watermark.
                if result.status == GetStatus::OffsetTooSmall {
                    next_begin_offset = next_begin_offset.max(
                        pulls
                            .positions
                            .low_watermark_offset(&self.topic, self.queue_id),
                    );
                }
            } else if self.offset > result.max_offset.get() && pulls.log.awaits_messages() {
                // This broker has just become master, and its queues still lack messages that the consumer may already
                // have read. The consumer keeps its offset, and tries again after a pause.
                code = response::SERVICE_NOT_AVAILABLE;
            } else {
                self.publish_offset_moved(pulls, result.next_begin_offset.get());
            }
        }
        let header = PullMessageResponse {
            suggest_which_broker_id: suggested,
            next_begin_offset,
            min_offset: result.min_offset.get(),
            max_offset: result.max_offset.get(),
        };
        (code, header)
    }

    fn publish_offset_moved(&self, pulls: &Arc<Pulls>, offset_new: i64) {
        if pulls.config.get().is_slave() {
            return;
        }
        let event = OffsetMovedEvent {
            consumer_group: self.group.to_string(),
            message_queue: MessageQueue::new(&*self.topic, &pulls.identity.name, self.queue_id),
            offset_new,
            offset_request: self.offset,
        };
        let group = self.group.clone();
        let tasks = &pulls.tasks;
        let pulls = pulls.clone();
        tasks.spawn(in_thread(move || {
            let mut properties = PropertiesBuf::new();
            properties.push(property::TAGS, &group);
            properties.push(property::KEYS, &group);
            let now_ms = pulls.clock.now_ms();
            let host = pulls.identity.store_host;
            let body = event.to_wire();
            let topic = name::OFFSET_MOVED_TOPIC;
            let queue_id = 0;
            let message = internal_message(topic, queue_id, (now_ms, host), &body, &properties);
            let stored = append_one(&pulls.store, Author::Producer, message);
            if let Err(error) = stored {
                tracing::warn!(%error, "the event of a moved offset was not stored");
            }
        }));
    }

    fn read_and_respond(self, pulls: &Arc<Pulls>, responder: Responder) {
        match self.read(pulls, Blocking::Allowed) {
            Ok(read) => self.respond(pulls, responder, read),
            Err(error) => {
                let refusal = read_refusal(&error);
                responder.refuse(refusal.code, &refusal.remark);
            }
        }
    }

    pub(crate) fn respond_or_read_from_disk(
        self,
        pulls: &Arc<Pulls>,
        responder: Responder,
        read: Result<PullRead, ReadError>,
    ) {
        match read {
            Ok(read) => self.respond(pulls, responder, read),
            Err(ReadError::WouldBlock) if self.needs_archive(pulls) => {
                self.respond_from_archive(pulls, responder)
            }
            Err(ReadError::WouldBlock) => {
                let pulls = pulls.clone();
                spawn(async {
                    _ = in_thread(move || self.read_and_respond(&pulls, responder)).await
                });
            }
            Err(error) => {
                let description = self.describe(responder.request());
                responder.refuse(
                    response::SYSTEM_ERROR,
                    &format!("{description} failed: {error}"),
                );
            }
        }
    }

    /// Truncates a result before the first retry or dead letter whose original topic the consumer may not read.
    fn truncate_to_authorized(&self, mut read: PullRead) -> Result<PullRead, Refusal> {
        if !self.rights.checks_each_message_of(&self.topic) {
            return Ok(read);
        }
        let messages: Result<Vec<_>, _> = read
            .records
            .iter()
            .cloned()
            .flat_map(split_records)
            .collect();
        let messages =
            messages.map_err(|error| Refusal::error(format!("a message is damaged: {error}")))?;
        let count = self.rights.consumable_prefix_len(&messages)?;
        if let Some(first_denied) = messages.get(count) {
            read.result.next_begin_offset = QueueOffset(first_denied.queue_offset());
            read.records = messages
                .into_iter()
                .take(count)
                .map(|message| message.into_raw())
                .collect();
            read.result.count = count;
            read.result.bytes = read.records.iter().map(Bytes::len).sum();
        }
        Ok(read)
    }

    pub(crate) fn respond(mut self, pulls: &Arc<Pulls>, responder: Responder, read: PullRead) {
        if !self.claim_quota(pulls, &read) {
            spawn(self.respond_within_quota(pulls.clone(), responder.held(), read.result));
        } else if self.may_need_deployed_filter(pulls, &read) {
            spawn(self.filter_and_respond(pulls.clone(), responder, read));
        } else {
            self.respond_if_allowed(pulls, responder, read);
        }
    }

    /// Checks the rights again, because one may have been revoked while the pull waited for messages, the disk or a
    /// filter server.
    pub(super) fn respond_if_allowed(
        &self,
        pulls: &Arc<Pulls>,
        responder: Responder,
        read: PullRead,
    ) {
        let allowed = self
            .rights
            .require(self.needed_rights())
            .map_err(Refusal::from);
        let read = match allowed.and_then(|()| self.truncate_to_authorized(read)) {
            Ok(read) => read,
            Err(refusal) => return responder.refuse(refusal.code, &refusal.remark),
        };
        let (code, header) = self.prepare_response(pulls, &pulls.config.to_arc(), &read);
        responder.respond_head(
            code,
            Some(status_name(read.result.status)),
            Some(&header),
            &read.records,
        );
    }
}
