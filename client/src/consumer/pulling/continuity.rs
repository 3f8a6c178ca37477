//! Detects that a broker's queue has diverged from what the consumer has read. After a broker's data was erased or
//! restored, or a failover has lost messages, new messages reuse old offsets, and a consumer that kept its offset would
//! skip them.
//!
//! Each of these events closes the connection to the master, so the queue is checked once for each new connection. The
//! queue has diverged if an offset that was already read now holds a message with a later store time.
//!
//! A pull can miss that check, because it goes to a slave or opens a new connection itself. A mini-MQ broker then
//! answers from the point of divergence, so the first message of each answer is checked too.

use minimq_protocol::Command;
use minimq_protocol::body::MessageQueue;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::PullMessageRequest;
use minimq_protocol::message::split_records;
use minimq_protocol::message::sys_flag::pull;
use parking_lot::Mutex;

use super::offset_store::OFFSET_TIMEOUT;
use crate::connection::core::Core;
use crate::error::{Error, Result};
use crate::system::clock::now_ms;

/// All messages before `offset` were stored no later than `time_ms`.
#[derive(Clone, Copy, Default)]
struct Checkpoint {
    offset: i64,
    time_ms: i64,
}

#[derive(Clone, Copy, Default)]
struct Checkpoints {
    /// The offset after the last pulled message, and that message's store time by the broker's clock.
    pulled: Checkpoint,
    /// The offset after the messages that this consumer skipped, because they predate its start or a filter dropped
    /// them. Their store times are unknown, so the time is from the client's clock. If that clock is slow, the
    /// skipped messages look like new ones, and may be read again.
    skipped: Checkpoint,
}

pub(super) struct Continuity {
    checkpoints: Mutex<Checkpoints>,
    /// The id of the connection on which the checkpoints were last verified.
    verified_connection: Mutex<Option<u64>>,
}

impl Continuity {
    /// Starts at an offset that the broker has just returned, so the current connection needs no check.
    pub(super) fn from_now(core: &Core, queue: &MessageQueue, offset: i64) -> Self {
        let continuity = Self::since(offset, now_ms());
        let connection = core
            .routes
            .master(&queue.broker_name)
            .and_then(|addr| core.remoting.connection(&addr));
        *continuity.verified_connection.lock() = connection.map(|connection| connection.id());
        continuity
    }

    /// Starts at an offset that was valid at `time_ms`.
    pub(super) fn since(offset: i64, time_ms: i64) -> Self {
        Self {
            checkpoints: Mutex::new(Checkpoints {
                skipped: Checkpoint { offset, time_ms },
                ..Checkpoints::default()
            }),
            verified_connection: Mutex::default(),
        }
    }

    pub(super) fn record_pulled(&self, offset: i64, stored_ms: i64) {
        self.checkpoints.lock().pulled = Checkpoint {
            offset: offset + 1,
            time_ms: stored_ms,
        };
    }

    /// Records that the next pull begins at `offset`. Messages between the last pulled one and `offset` were skipped.
    pub(super) fn advance_to(&self, offset: i64) {
        let mut checkpoints = self.checkpoints.lock();
        if offset > checkpoints.skipped.offset.max(checkpoints.pulled.offset) {
            checkpoints.skipped = Checkpoint {
                offset,
                time_ms: now_ms(),
            };
        }
    }

    /// Whether a message with this offset and store time shows that the queue has diverged.
    pub(super) fn is_broken_by(&self, offset: i64, stored_ms: i64) -> bool {
        let Checkpoints { pulled, skipped } = *self.checkpoints.lock();
        [pulled, skipped]
            .iter()
            .any(|checkpoint| offset < checkpoint.offset && stored_ms > checkpoint.time_ms)
    }

    /// Returns the offset at which the master's queue diverges from what was read, or `None` if no divergence is found.
    pub(super) async fn check(
        &self,
        core: &Core,
        group: &str,
        queue: &MessageQueue,
        master: &str,
    ) -> Result<Option<i64>> {
        let connection = match core.remoting.connection(master) {
            Some(connection) => connection.id(),
            None => Box::pin(core.remoting.connect(master)).await?.id(),
        };
        if *self.verified_connection.lock() == Some(connection) {
            return Ok(None);
        }
        match Box::pin(self.find_divergence(core, group, queue, master)).await {
            Ok(None) => {}
            // Access was denied, or the broker is busy. Leave the connection unverified, so that the next call repeats
            // the check.
            Err(error)
                if error.is_access_failure() || error.code() == Some(response::SYSTEM_BUSY) =>
            {
                return Err(error);
            }
            // After any other refusal, treat the connection as verified. The search may need the broker's archive, and
            // an unavailable archive must not block reading new messages.
            Err(error @ (Error::Refused { .. } | Error::BadAnswer { .. })) => {
                tracing::warn!(
                    %queue, group, %error,
                    "cannot check whether the broker has lost messages; the queue keeps its offset"
                );
            }
            other => return other,
        }
        *self.verified_connection.lock() = Some(connection);
        Ok(None)
    }

    /// For each checkpoint, searches for the first message stored after its time. If that message lies before the
    /// checkpoint's offset, offsets were reused, and the message's offset is returned. `pulled` is checked first. If it
    /// shows no divergence, the result is never below `pulled.offset`.
    async fn find_divergence(
        &self,
        core: &Core,
        group: &str,
        queue: &MessageQueue,
        master: &str,
    ) -> Result<Option<i64>> {
        let Checkpoints { pulled, skipped } = *self.checkpoints.lock();
        let mut verified_until = 0;
        for checkpoint in [pulled, skipped] {
            if checkpoint.offset <= verified_until {
                continue;
            }
            let first_newer_offset = core
                .first_offset_since(queue, checkpoint.time_ms + 1, OFFSET_TIMEOUT)
                .await?;
            if first_newer_offset < checkpoint.offset {
                // The search alone may mislead: RocketMQ 4.x returns the nearest message, which may be older, and a
                // broker's clock may have been set back. So also check the store time of the last message before the
                // checkpoint.
                let stored_ms =
                    stored_ms_at(core, group, queue, master, checkpoint.offset - 1).await?;
                if stored_ms.is_none_or(|stored_ms| stored_ms > checkpoint.time_ms) {
                    return Ok(Some(first_newer_offset.max(verified_until)));
                }
            }
            verified_until = checkpoint.offset;
        }
        Ok(None)
    }
}

async fn stored_ms_at(
    core: &Core,
    group: &str,
    queue: &MessageQueue,
    master: &str,
    offset: i64,
) -> Result<Option<i64>> {
    let header = PullMessageRequest {
        consumer_group: group,
        topic: &queue.topic,
        queue_id: queue.queue_id,
        queue_offset: offset,
        max_msg_nums: 1,
        sys_flag: pull::SUBSCRIPTION,
        subscription: Some("*"),
        expression_type: Some("TAG"),
        bname: Some(&queue.broker_name),
        ..PullMessageRequest::default()
    };
    let answer = core
        .remoting
        .call(
            master,
            Command::request_with(request::PULL_MESSAGE, &header),
            OFFSET_TIMEOUT,
        )
        .await?;
    if answer.code == response::SYSTEM_BUSY {
        return Err(Error::refused(master, &answer));
    }
    let record = split_records(answer.body)
        .flatten()
        .find(|record| record.queue_offset() == offset);
    Ok(record.map(|record| record.store_timestamp()))
}
