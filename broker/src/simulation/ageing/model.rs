//! Which messages of the ageing topic have to be readable, and which have to be gone. All times are true ones.

use std::ops::Range;

use crate::simulation::host::GRACE_MS;
use crate::simulation::now_ms;

pub(super) const MINUTE_MS: i64 = 60_000;
pub(super) const HOUR_MS: i64 = 60 * MINUTE_MS;
/// A master looks at an archived topic once an hour.
pub(super) const MAX_LATENESS_MS: i64 = HOUR_MS + MINUTE_MS;

/// Where a producer was told that its message is.
#[derive(Clone, Copy, Debug)]
pub(super) struct Position {
    pub(super) queue_id: i32,
    pub(super) queue_offset: i64,
    pub(super) log_offset: i64,
}

/// What happens to a reader at a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reading {
    Found,
    Skipped,
    Stopped,
}

#[derive(Debug)]
pub(super) struct Message {
    pub(super) position: Position,
    sent_ms: i64,
    /// Since when it may have expired, by [`now_ms`]. The grace period counts only the time in which brokers run.
    expired_ms: Option<i64>,
    is_given_up: bool,
}

#[derive(Default)]
pub(super) struct Lifetimes {
    /// The topic's `reserve.time`.
    pub(super) hours: i64,
    pub(super) messages: Vec<Message>,
    /// These sends may have stored further messages.
    pub(super) failed_sends: usize,
    /// The time that has elapsed between ticks.
    skipped_ms: i64,
    /// A wrong clock may make messages count as stored this late.
    misdated_ms: i64,
}

impl Message {
    pub(super) fn is_owed(&self) -> bool {
        self.expired_ms.is_none() && !self.is_given_up
    }
}

impl Lifetimes {
    fn time_ms(&self) -> i64 {
        now_ms() + self.skipped_ms
    }

    pub(super) fn kept_ms(&self) -> i64 {
        self.hours * HOUR_MS
    }

    pub(super) fn add(&mut self, position: Position) {
        self.messages.push(Message {
            position,
            sent_ms: self.time_ms(),
            expired_ms: None,
            is_given_up: false,
        });
    }

    /// How long the oldest message still has.
    pub(super) fn until_next_expiry_ms(&self) -> i64 {
        let oldest = self.messages.iter().find(|message| message.is_owed());
        oldest.map_or(0, |oldest| oldest.sent_ms + self.kept_ms() - self.time_ms())
    }

    pub(super) fn until_all_are_gone_ms(&self) -> i64 {
        (self.misdated_ms - self.time_ms()).max(0) + self.kept_ms() + MAX_LATENESS_MS
    }

    pub(super) fn elapse(&mut self, time_ms: i64) {
        self.skipped_ms += time_ms;
        // Right clocks differ by less than this minute.
        let limit_ms = self.time_ms() - self.kept_ms() + MINUTE_MS;
        for message in self
            .messages
            .iter_mut()
            .filter(|message| message.sent_ms < limit_ms)
        {
            message.expired_ms.get_or_insert(now_ms());
        }
    }

    /// A clock has been off until now. That may delay expiry, and never hastens it.
    pub(super) fn note_wrong_clock(&mut self, ahead_ms: i64) {
        self.misdated_ms = self.misdated_ms.max(self.time_ms() + ahead_ms.max(0));
    }

    /// An operator has brought back what was in its grace period, with a time that covers all messages.
    pub(super) fn recover(&mut self, hours: i64) {
        self.hours = hours;
        for message in &mut self.messages {
            message
                .expired_ms
                .take_if(|since_ms| now_ms() - *since_ms < GRACE_MS);
        }
    }

    /// Returns the number of messages in this part of the log.
    pub(super) fn give_up(&mut self, log: &Range<i64>) -> usize {
        let mut count = 0;
        for message in &mut self.messages {
            if log.contains(&message.position.log_offset) {
                message.is_given_up = true;
                count += 1;
            }
        }
        count
    }

    /// Fails if a reader has skipped a message that is owed.
    pub(super) fn check(&mut self, readings: &[Reading]) {
        self.elapse(0);
        for (message, reading) in self.messages.iter().zip(readings) {
            assert!(
                *reading != Reading::Skipped || !message.is_owed(),
                "a reader skips {message:?}, which is {} of {} hours old",
                (self.time_ms() - message.sent_ms) / HOUR_MS,
                self.hours
            );
        }
    }

    /// The first thing that has to happen and has not.
    pub(super) fn missing(&self, readings: &[Reading]) -> Option<String> {
        let limit_ms = self.time_ms() - self.kept_ms() - MAX_LATENESS_MS;
        self.messages
            .iter()
            .zip(readings)
            .find_map(|(message, reading)| match reading {
                Reading::Stopped => Some(format!("readers stop at {message:?}")),
                Reading::Found if message.sent_ms.max(self.misdated_ms) <= limit_ms => {
                    Some(format!("{message:?} never expires"))
                }
                _ => None,
            })
    }
}
