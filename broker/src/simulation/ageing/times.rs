//! Time elapses, clocks step, and expired messages are brought back.

use std::time::Duration;

use crate::simulation::host::START_MS;

use super::model::{HOUR_MS, MAX_LATENESS_MS, MINUTE_MS};
use super::{Ageing, requests};

/// Brokers look at their clocks and at the ages of messages once a second.
const TICKS_TO_NOTICE: u32 = 6;

impl Ageing<'_> {
    fn let_brokers_notice(&mut self) {
        (0..TICKS_TO_NOTICE).for_each(|_| self.world.tick());
    }

    pub(super) fn elapse(&mut self, time_ms: i64) {
        self.set()
            .note(format!("{} minutes elapse", time_ms / MINUTE_MS));
        self.model.elapse(time_ms);
        for host in &self.set().hosts {
            host.time.advance(Duration::from_millis(time_ms as u64));
        }
        self.let_brokers_notice();
    }

    fn step(&mut self, host: usize, by_ms: i64) {
        self.set().note(format!(
            "the clock of {host} steps by {} hours",
            by_ms / HOUR_MS
        ));
        self.set().hosts[host].time.step_ms(by_ms);
    }

    /// A step by which all messages would be too old.
    fn long_step_ms(&mut self) -> i64 {
        self.model.kept_ms() * self.rng.i64(2..10)
    }

    /// Goes to the last minutes of the oldest message.
    pub(super) fn approach_expiry(&mut self) {
        self.upload();
        self.disturb();
        self.elapse((self.model.until_next_expiry_ms() - 5 * MINUTE_MS).max(0));
    }

    /// A clock is wrong for some seconds.
    pub(super) fn step_one_clock(&mut self) {
        self.upload();
        let Some(host) = self.set().victim() else {
            return;
        };
        let by_ms = self.long_step_ms() * self.rng.choice([1, 1, -1]).unwrap();
        self.step(host, by_ms);
        if self.rng.bool() {
            self.send();
        }
        self.let_brokers_notice();
        if self.rng.bool() {
            self.disturb();
            self.read();
        }
        self.step(host, -by_ms);
        self.let_brokers_notice();
        self.model.note_wrong_clock(by_ms);
        self.max_behind_ms = self.max_behind_ms.max(-by_ms);
        self.elapse(MAX_LATENESS_MS);
    }

    /// The time server steps forward for good, and the brokers come to trust it.
    pub(super) fn step_all_clocks(&mut self) {
        self.upload();
        let by_ms = self.long_step_ms();
        (0..self.set().hosts.len()).for_each(|host| self.step(host, by_ms));
        self.let_brokers_notice();
        self.elapse(2 * HOUR_MS);
        self.model.note_wrong_clock(0);
        self.disturb();
    }

    pub(super) fn expire_and_recover(&mut self) {
        self.upload();
        self.elapse(self.model.until_next_expiry_ms().max(0) + MAX_LATENESS_MS + MINUTE_MS);
        self.settle();
        let hours = self.model.hours
            + (self.set().hosts[0].now_ms() - START_MS + self.max_behind_ms) / HOUR_MS;
        self.call_with_fault(&requests::recover(hours));
        self.set()
            .note(format!("the messages of {hours} hours are brought back"));
        self.model.recover(hours);
    }

    /// Fails unless all messages go, and then their objects.
    pub(super) fn expire_all(&mut self) {
        self.elapse(self.model.until_all_are_gone_ms());
        self.settle();
        self.await_deletion();
    }
}
