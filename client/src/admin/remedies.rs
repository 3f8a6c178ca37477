//! Admin requests for recovering from failed consumption. Only mini-MQ brokers support them.

use std::ops::Range;

use minimq_protocol::Command;
use minimq_protocol::body::MessageQueue;
use minimq_protocol::code::request;
use minimq_protocol::header::{
    GetDeadLettersRequest, HandleDeadLettersRequest, HandleDeadLettersResponse,
    MoveQueueOffsetRequest, ranges_of, ranges_text,
};

use super::{Admin, body_text};
use crate::error::answers::header_of;
use crate::error::{Error, Result};

impl Admin {
    /// Lists a group's *open* dead letters at a broker (31005): those that were neither replayed nor discarded.
    /// Returns ascending ranges of offsets in queue 0 of the dead-letter topic.
    pub async fn open_dead_letters(&self, addr: &str, group: &str) -> Result<Vec<Range<i64>>> {
        let request =
            Command::request_with(request::GET_DEAD_LETTERS, &GetDeadLettersRequest { group });
        let answer = self.call_long(addr, request).await?;
        ranges_of(&body_text(addr, &answer)?)
            .ok_or_else(|| Error::bad_answer(addr, "these are no ranges of offsets"))
    }

    /// Sends at most 256 [open dead letters](Self::open_dead_letters) to their group again, in order (31006). Returns
    /// how many were still open.
    pub async fn replay_dead_letters(
        &self,
        addr: &str,
        group: &str,
        offsets: &[Range<i64>],
    ) -> Result<i64> {
        let replay = true;
        self.replay_or_discard(addr, group, offsets, replay).await
    }

    /// Marks [open dead letters](Self::open_dead_letters) as handled (31006). Returns how many were still open.
    pub async fn discard_dead_letters(
        &self,
        addr: &str,
        group: &str,
        offsets: &[Range<i64>],
    ) -> Result<i64> {
        let replay = false;
        self.replay_or_discard(addr, group, offsets, replay).await
    }

    async fn replay_or_discard(
        &self,
        addr: &str,
        group: &str,
        offsets: &[Range<i64>],
        replay: bool,
    ) -> Result<i64> {
        let fields = HandleDeadLettersRequest {
            group,
            offsets: &ranges_text(offsets),
            replay,
        };
        let request = Command::request_with(request::HANDLE_DEAD_LETTERS, &fields);
        let answer = self.call_long(addr, request).await?;
        Ok(header_of::<HandleDeadLettersResponse>(addr, &answer)?.count)
    }

    /// Moves a group's offset in one queue to `to`, whether or not its consumers are running (31007). Refused if the
    /// broker knows that the current offset is not `from`.
    pub async fn move_queue_offset(
        &self,
        group: &str,
        queue: &MessageQueue,
        from: i64,
        to: i64,
    ) -> Result<()> {
        let dead_letter = false;
        self.move_in_queue(group, queue, (from, to), dead_letter)
            .await
    }

    /// Makes the message at `offset` a dead letter of the group, and moves the group past it as
    /// [`move_queue_offset`](Self::move_queue_offset) does.
    pub async fn move_to_dead_letters(
        &self,
        group: &str,
        queue: &MessageQueue,
        offset: i64,
    ) -> Result<()> {
        let dead_letter = true;
        self.move_in_queue(
            group,
            queue,
            (offset, offset.saturating_add(1)),
            dead_letter,
        )
        .await
    }

    async fn move_in_queue(
        &self,
        group: &str,
        queue: &MessageQueue,
        (from, to): (i64, i64),
        dead_letter: bool,
    ) -> Result<()> {
        let addr = self.core.master(&queue.topic, &queue.broker_name).await?;
        let fields = MoveQueueOffsetRequest {
            group,
            topic: &queue.topic,
            queue_id: queue.queue_id,
            from,
            to,
            dead_letter,
        };
        let request = Command::request_with(request::MOVE_QUEUE_OFFSET, &fields);
        self.call_long(&addr, request).await.map(drop)
    }
}
