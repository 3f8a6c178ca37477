//! Which messages of the ageing topic must be readable, and which must have expired.
//!
//! The simulation ages messages by *jumping* ahead in time. `now_ms` excludes these jumps, and `time_with_jumps_ms`
//! includes them. The simulation also sets brokers' clocks wrong, which affects neither.

use std::ops::Range;

use crate::simulation::host::ARCHIVE_GRACE_MS;
use crate::simulation::now_ms;

pub(super) const MINUTE_MS: i64 = 60_000;
pub(super) const HOUR_MS: i64 = 60 * MINUTE_MS;
/// How late a message may expire. A master checks an archived topic's retention once an hour.
pub(super) const MAX_LATENESS_MS: i64 = HOUR_MS + MINUTE_MS;

#[derive(Clone, Copy, Debug)]
pub(super) struct Position {
    pub(super) queue_id: i32,
    pub(super) queue_offset: i64,
    pub(super) log_offset: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadOutcome {
    Found,
    /// The broker moved the reader past the message.
    Skipped,
    /// The broker neither returned the message nor moved the reader on.
    Stopped,
}

#[derive(Debug)]
pub(super) struct Message {
    pub(super) position: Position,
    /// On the clock of `time_with_jumps_ms`.
    sent_ms: i64,
    /// When the message became eligible for expiry, by [`now_ms`]. The grace period, in which expired messages can
    /// still be recovered, runs on that clock too.
    expired_ms: Option<i64>,
    /// Whether an operator has accepted the loss of this message.
    is_lost: bool,
}

#[derive(Default)]
pub(super) struct RetentionModel {
    /// The topic's retention time (`reserve.time`).
    pub(super) retention_hours: i64,
    pub(super) messages: Vec<Message>,
    /// Number of failed sends, each of which may have stored a message that is not in `messages`.
    pub(super) failed_sends: usize,
    total_jump_ms: i64,
    /// The latest store time that a wrong clock may have given to a message.
    latest_wrong_store_time_ms: i64,
}

impl Message {
    pub(super) fn must_be_readable(&self) -> bool {
        self.expired_ms.is_none() && !self.is_lost
    }
}

impl RetentionModel {
    fn time_with_jumps_ms(&self) -> i64 {
        now_ms() + self.total_jump_ms
    }

    pub(super) fn retention_ms(&self) -> i64 {
        self.retention_hours * HOUR_MS
    }

    pub(super) fn add(&mut self, position: Position) {
        self.messages.push(Message {
            position,
            sent_ms: self.time_with_jumps_ms(),
            expired_ms: None,
            is_lost: false,
        });
    }

    pub(super) fn until_next_expiry_ms(&self) -> i64 {
        let oldest = self
            .messages
            .iter()
            .find(|message| message.must_be_readable());
        oldest.map_or(0, |oldest| {
            oldest.sent_ms + self.retention_ms() - self.time_with_jumps_ms()
        })
    }

    /// The time until every message must have expired, even one that a wrong clock has dated in the future.
    pub(super) fn until_all_are_gone_ms(&self) -> i64 {
        (self.latest_wrong_store_time_ms - self.time_with_jumps_ms()).max(0)
            + self.retention_ms()
            + MAX_LATENESS_MS
    }

    pub(super) fn jump_ahead(&mut self, jump_ms: i64) {
        self.total_jump_ms += jump_ms;
        // A message may expire up to a minute early, which covers the normal skew between the brokers' clocks.
        let limit_ms = self.time_with_jumps_ms() - self.retention_ms() + MINUTE_MS;
        for message in self
            .messages
            .iter_mut()
            .filter(|message| message.sent_ms < limit_ms)
        {
            message.expired_ms.get_or_insert(now_ms());
        }
    }

    /// Records that a broker's clock was `ahead_ms` ahead until now. A wrong clock may delay expiry, but must never
    /// cause it early.
    pub(super) fn record_wrong_clock(&mut self, ahead_ms: i64) {
        self.latest_wrong_store_time_ms = self
            .latest_wrong_store_time_ms
            .max(self.time_with_jumps_ms() + ahead_ms.max(0));
    }

    /// Records that an operator has recovered the expired messages that were still in their grace period. The new
    /// retention time `hours` must cover all messages.
    pub(super) fn recover(&mut self, hours: i64) {
        self.retention_hours = hours;
        for message in &mut self.messages {
            message
                .expired_ms
                .take_if(|since_ms| now_ms() - *since_ms < ARCHIVE_GRACE_MS);
        }
    }

    pub(super) fn mark_lost(&mut self, log_range: &Range<i64>) -> usize {
        let mut count = 0;
        for message in &mut self.messages {
            if log_range.contains(&message.position.log_offset) {
                message.is_lost = true;
                count += 1;
            }
        }
        count
    }

    /// Panics if a reader has skipped a message that must be readable. `outcomes` has one entry for each of `messages`.
    pub(super) fn check(&mut self, outcomes: &[ReadOutcome]) {
        // No jump: only update which messages may have expired.
        self.jump_ahead(0);
        for (message, outcome) in self.messages.iter().zip(outcomes) {
            assert!(
                *outcome != ReadOutcome::Skipped || !message.must_be_readable(),
                "a reader skips {message:?}, which is {} of {} hours old",
                (self.time_with_jumps_ms() - message.sent_ms) / HOUR_MS,
                self.retention_hours
            );
        }
    }

    /// Describes the first message that blocks readers or is overdue for expiry, if any.
    pub(super) fn unmet_expectation(&self, outcomes: &[ReadOutcome]) -> Option<String> {
        let limit_ms = self.time_with_jumps_ms() - self.retention_ms() - MAX_LATENESS_MS;
        self.messages
            .iter()
            .zip(outcomes)
            .find_map(|(message, outcome)| match outcome {
                ReadOutcome::Stopped => Some(format!("readers stop at {message:?}")),
                ReadOutcome::Found
                    if message.sent_ms.max(self.latest_wrong_store_time_ms) <= limit_ms =>
                {
                    Some(format!("{message:?} never expires"))
                }
                _ => None,
            })
    }
}
