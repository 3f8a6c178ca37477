//! Notices that a queue is no longer the one that was read. After a wipe, a restore or a lossy failover, new messages have the
//! offsets of old ones, and a consumer that kept its offset would pass them.
//!
//! All of these end the connection to the master. So the queue is checked once on each new connection.

use minimq_protocol::Command;
use minimq_protocol::body::MessageQueue;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::PullMessageRequest;
use minimq_protocol::message::split_records;
use minimq_protocol::sys_flag::pull;
use parking_lot::Mutex;

use super::offset_store::TIMEOUT;
use crate::clock::now_ms;
use crate::core::Core;
use crate::error::{Error, Result};

/// All messages before `offset` were stored no later than `time_ms`.
#[derive(Clone, Copy, Default)]
struct Landmark {
    offset: i64,
    time_ms: i64,
}

#[derive(Clone, Copy, Default)]
struct Landmarks {
    /// Behind the last message that was pulled, by the broker's clock.
    pulled: Landmark,
    /// Behind messages that this consumer has not seen: they are older than its start, or a filter has dropped them. The time is the
    /// client's. If its clock is behind, these messages may be read again.
    passed: Landmark,
}

pub(super) struct Continuity {
    landmarks: Mutex<Landmarks>,
    /// The id of the connection for which the landmarks are known to hold.
    checked_on: Mutex<Option<u64>>,
}

impl Continuity {
    /// For an offset that the broker has just named.
    pub(super) fn from_now(core: &Core, queue: &MessageQueue, offset: i64) -> Self {
        let continuity = Self::since(offset, now_ms());
        let connection = core
            .routes
            .master(&queue.broker_name)
            .and_then(|addr| core.remoting.connection(&addr));
        *continuity.checked_on.lock() = connection.map(|connection| connection.id());
        continuity
    }

    /// For an offset that was right at an earlier time.
    pub(super) fn since(offset: i64, time_ms: i64) -> Self {
        Self {
            landmarks: Mutex::new(Landmarks {
                passed: Landmark { offset, time_ms },
                ..Landmarks::default()
            }),
            checked_on: Mutex::default(),
        }
    }

    pub(super) fn pulled_message(&self, offset: i64, stored_ms: i64) {
        self.landmarks.lock().pulled = Landmark {
            offset: offset + 1,
            time_ms: stored_ms,
        };
    }

    /// The next pull begins at this offset.
    pub(super) fn passed_to(&self, offset: i64) {
        let mut landmarks = self.landmarks.lock();
        if offset > landmarks.passed.offset.max(landmarks.pulled.offset) {
            landmarks.passed = Landmark {
                offset,
                time_ms: now_ms(),
            };
        }
    }

    /// Returns the offset from which the master has other messages than those that were read, if there is one.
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
        if *self.checked_on.lock() == Some(connection) {
            return Ok(None);
        }
        match Box::pin(self.find_break(core, group, queue, master)).await {
            Ok(None) => {}
            Err(error)
                if error.is_access_failure() || error.code() == Some(response::SYSTEM_BUSY) =>
            {
                return Err(error);
            }
            // The search may need an archive that is away, which must not stop the reading of new messages.
            Err(error @ (Error::Refused { .. } | Error::BadAnswer { .. })) => {
                tracing::warn!(%queue, group, %error, "cannot check whether the broker has lost messages; the queue keeps its offset");
            }
            other => return other,
        }
        *self.checked_on.lock() = Some(connection);
        Ok(None)
    }

    async fn find_break(
        &self,
        core: &Core,
        group: &str,
        queue: &MessageQueue,
        master: &str,
    ) -> Result<Option<i64>> {
        let Landmarks { pulled, passed } = *self.landmarks.lock();
        let mut holds_until = 0;
        for landmark in [pulled, passed] {
            if landmark.offset <= holds_until {
                continue;
            }
            let newer = core
                .first_offset_since(queue, landmark.time_ms + 1, TIMEOUT)
                .await?;
            if newer < landmark.offset {
                // RocketMQ 4.x finds the nearest message, which may be an older one, and a broker's clock may have been set back.
                let stored_ms =
                    stored_ms_at(core, group, queue, master, landmark.offset - 1).await?;
                if stored_ms.is_none_or(|stored_ms| stored_ms > landmark.time_ms) {
                    return Ok(Some(newer.max(holds_until)));
                }
            }
            holds_until = landmark.offset;
        }
        Ok(None)
    }
}

/// `None` if the broker does not return a message at this offset.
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
            TIMEOUT,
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
