//! What happens to the slaves and the waiting sends when this broker becomes master, steps down or stops.

use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::config::BrokerRole;

use super::{Slave, Slaves};

/// How long a stopping broker waits for its slaves to get its last messages.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a master that has stepped down waits for its slaves to notice and disconnect.
const STEP_DOWN_TIMEOUT: Duration = Duration::from_millis(200);

impl Slaves {
    /// `end` is the end of this broker's log at the moment it becomes master.
    pub(crate) fn become_master(&self, role: BrokerRole, end: i64) {
        self.set_end_at_start(end);
        self.state.lock().gate.become_master(role);
    }

    pub(crate) fn set_end_at_start(&self, end: i64) {
        self.end_at_start.store(end, Ordering::Relaxed);
    }

    pub(crate) fn end_at_start(&self) -> i64 {
        self.end_at_start.load(Ordering::Relaxed)
    }

    pub(crate) fn step_down_token(&self) -> CancellationToken {
        self.step_down_token.lock().clone()
    }

    /// Fails the waiting sends, releases the slaves from their leases, and forgets them.
    pub(crate) async fn step_down(&self) {
        // Switch to the slave role first, so that no late acknowledgement confirms anything.
        self.state.lock().gate.become_slave();
        self.fail_waiting();
        // Make each connection announce the step-down, which ends its slave's lease, and leave a fresh token for the
        // next term. Then wait briefly for the mini-MQ slaves to disconnect.
        std::mem::take(&mut *self.step_down_token.lock()).cancel();
        let is_minimq_slave = |(_, slave): &(_, Slave)| slave.member.is_some();
        let started = Instant::now();
        while started.elapsed() < STEP_DOWN_TIMEOUT && self.connected().iter().any(is_minimq_slave)
        {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        let mut state = self.state.lock();
        state.connected.clear();
        state.rocketmq_acknowledged = 0;
    }

    /// Waits briefly until slaves have the log up to `end`.
    pub(crate) async fn wait_for_catch_up(&self, end: i64) {
        let is_behind = |(_, slave): &(_, Slave)| slave.acknowledged < end;
        let started = Instant::now();
        while started.elapsed() < DRAIN_TIMEOUT && self.connected().iter().any(is_behind) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Fails the waiting sends whenever no slave is connected, and in any case after `timeout`. This runs before the
    /// producers' connections close, so the producers learn that their messages are stored but not replicated.
    pub(crate) async fn fail_sends_during_shutdown(&self, timeout: Duration) -> Infallible {
        let started = Instant::now();
        loop {
            if started.elapsed() >= timeout || self.connected().is_empty() {
                self.fail_waiting();
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    pub(crate) async fn finish(&self, end: i64) {
        self.wait_for_catch_up(end).await;
        self.close_all();
    }

    /// Ends all connections, accepts no new ones, and fails all waiting sends.
    pub(crate) fn close_all(&self) {
        self.closed.cancel();
        self.fail_waiting();
    }
}
