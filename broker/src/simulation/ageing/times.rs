//! Episodes in which time passes, wall clocks jump ("step"), and an operator recovers expired messages. No step may
//! make a message expire early.

use std::time::Duration;

use crate::simulation::host::START_MS;

use super::model::{HOUR_MS, MAX_LATENESS_MS, MINUTE_MS};
use super::{Ageing, requests};

/// Enough simulation ticks for the brokers to check their clocks and message ages, which they do once a second.
const TICKS_PER_CLOCK_CHECK: u32 = 6;

impl Ageing<'_> {
    fn tick_until_clock_check(&mut self) {
        (0..TICKS_PER_CLOCK_CHECK).for_each(|_| self.world.tick());
    }

    pub(super) fn elapse(&mut self, time_ms: i64) {
        self.broker_set()
            .log_event(format!("{} minutes elapse", time_ms / MINUTE_MS));
        self.model.jump_ahead(time_ms);
        for host in &self.broker_set().hosts {
            host.time.advance(Duration::from_millis(time_ms as u64));
        }
        self.tick_until_clock_check();
    }

    fn step_clock(&mut self, host: usize, by_ms: i64) {
        self.broker_set().log_event(format!(
            "the clock of {host} steps by {} hours",
            by_ms / HOUR_MS
        ));
        self.broker_set().hosts[host].time.step_ms(by_ms);
    }

    /// Picks a clock step so large that all messages would appear expired.
    fn long_step_ms(&mut self) -> i64 {
        self.model.retention_ms() * self.rng.i64(2..10)
    }

    pub(super) fn approach_expiry(&mut self) {
        self.wait_until_archived();
        self.inject_fault();
        self.elapse((self.model.until_next_expiry_ms() - 5 * MINUTE_MS).max(0));
    }

    /// Sets one host's clock far ahead or back for some seconds, and then corrects it.
    pub(super) fn step_one_clock(&mut self) {
        self.wait_until_archived();
        let Some(host) = self.broker_set().pick_victim() else {
            return;
        };
        // Two out of three steps go forward.
        let by_ms = self.long_step_ms() * self.rng.choice([1, 1, -1]).unwrap();
        self.step_clock(host, by_ms);
        if self.rng.bool() {
            self.send();
        }
        self.tick_until_clock_check();
        if self.rng.bool() {
            self.inject_fault();
            self.read_and_check();
        }
        self.step_clock(host, -by_ms);
        self.tick_until_clock_check();
        // The wrong clock may delay expiry, which the model must allow for.
        self.model.record_wrong_clock(by_ms);
        self.max_behind_ms = self.max_behind_ms.max(-by_ms);
        self.elapse(MAX_LATENESS_MS);
    }

    /// Steps all clocks forward permanently, as a time server might, and waits until the brokers trust the new time.
    pub(super) fn step_all_clocks(&mut self) {
        self.wait_until_archived();
        let by_ms = self.long_step_ms();
        (0..self.broker_set().hosts.len()).for_each(|host| self.step_clock(host, by_ms));
        self.tick_until_clock_check();
        self.elapse(2 * HOUR_MS);
        // The stepped clocks now count as correct, so they are 0 ms ahead.
        self.model.record_wrong_clock(0);
        self.inject_fault();
    }

    /// Lets the oldest message expire, and then recovers the expired messages from the archive with a longer retention
    /// time.
    pub(super) fn expire_and_recover(&mut self) {
        self.wait_until_archived();
        self.elapse(self.model.until_next_expiry_ms().max(0) + MAX_LATENESS_MS + MINUTE_MS);
        self.read_until_settled();
        // Choose a retention time that covers every message: the current one, plus the duration of the run, plus the
        // furthest that a clock was set back.
        let hours = self.model.retention_hours
            + (self.broker_set().hosts[0].now_ms() - START_MS + self.max_behind_ms) / HOUR_MS;
        self.call_with_fault(&requests::recover_expired_request(hours));
        self.broker_set()
            .log_event(format!("the messages of {hours} hours are brought back"));
        self.model.recover(hours);
    }

    pub(super) fn expire_all(&mut self) {
        self.elapse(self.model.until_all_are_gone_ms());
        self.read_until_settled();
        self.await_deletion();
    }
}
