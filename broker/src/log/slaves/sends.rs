//! Lets sends wait for replication. A send waits for all mini-MQ slaves in the in-sync set. If there are none, one
//! RocketMQ slave is enough.

use tokio::time::Instant;

use super::waiting::{FinishedSends, Waiter};
use super::{Slaves, State};

impl Slaves {
    /// Whether a send that ends at `end` has a slave to wait for, or needs none. A RocketMQ 4.9.8 slave qualifies only
    /// if it is less than `max_lag_bytes` behind.
    pub(crate) fn can_replicate(&self, end: i64, max_lag_bytes: i64) -> bool {
        let state = self.state.lock();
        state.gate.decides_send_completion()
            || state.has_rocketmq_slave() && end - state.rocketmq_acknowledged < max_lag_bytes
    }

    /// Calls `waiter` with `true` once the slaves have the log up to `end`, or with `false` at the deadline or on
    /// failure.
    pub(crate) fn wait(&self, end: i64, deadline: Instant, waiter: Waiter) {
        let mut state = self.state.lock();
        let is_replicated = state.replicated_offset() >= end;
        if is_replicated || self.closed.is_cancelled() {
            drop(state);
            return waiter(is_replicated);
        }
        state.waiting.add(end, deadline, waiter);
        if state.next_expiry.is_none_or(|next| deadline < next) {
            state.next_expiry = Some(deadline);
            drop(state);
            self.deadline_changed.notify_one();
        }
    }

    /// Fails waiting sends at their deadlines. Never returns.
    pub(crate) async fn expire(&self) {
        loop {
            let deadline = self.state.lock().next_expiry;
            let Some(deadline) = deadline else {
                self.deadline_changed.notified().await;
                continue;
            };
            tokio::select! {
                biased;
                () = tokio::time::sleep_until(deadline) => {}
                () = self.deadline_changed.notified() => continue,
            }
            let expired = self.state.lock().take_expired();
            let is_replicated = false;
            expired.notify(is_replicated);
        }
    }

    pub(super) fn fail_waiting(&self) {
        let failed = self.state.lock().waiting.take_all();
        let is_replicated = false;
        failed.notify(is_replicated);
    }
}

impl State {
    fn replicated_offset(&self) -> i64 {
        if self.gate.decides_send_completion() {
            self.gate.replicated_offset()
        } else {
            self.rocketmq_acknowledged
        }
    }

    fn take_expired(&mut self) -> FinishedSends {
        let expired = self.waiting.take_expired(Instant::now());
        self.next_expiry = self.waiting.first_deadline();
        expired
    }

    pub(super) fn take_replicated(&mut self) -> FinishedSends {
        let end = self.replicated_offset();
        self.waiting.take_replicated(end)
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use super::*;

    const FAR: Duration = Duration::from_secs(3600);
    const WAITING: usize = 0;
    const REPLICATED: usize = 1;
    const FAILED: usize = 100;

    fn peer(last: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, last], 5))
    }

    /// Lets a send wait. The returned counter starts at `WAITING`, and each call of the waiter adds its outcome.
    fn start_send(slaves: &Slaves, end: i64, limit: Duration) -> Arc<AtomicUsize> {
        let outcome = Arc::new(AtomicUsize::new(WAITING));
        let counter = outcome.clone();
        let waiter = move |in_time| {
            _ = counter.fetch_add(if in_time { REPLICATED } else { FAILED }, Ordering::SeqCst)
        };
        slaves.wait(end, Instant::now() + limit, Box::new(waiter));
        outcome
    }

    #[test]
    fn a_send_waits_for_the_fastest_slave_and_only_for_what_that_was_sent() {
        let slaves = Slaves::default();
        assert!(!slaves.can_replicate(10, 1000), "there is no slave");
        // Two RocketMQ slaves connect, whose logs end at 100 and at 50.
        assert_eq!(slaves.add(peer(1), None, 100, 100), Ok(()));
        assert_eq!(slaves.add(peer(2), None, 50, 50), Ok(()));
        assert!(slaves.can_replicate(1099, 1000));
        assert!(!slaves.can_replicate(1100, 1000));
        let up_to_150 = start_send(&slaves, 150, FAR);
        let up_to_151 = start_send(&slaves, 151, FAR);
        assert!(
            !slaves.record_ack(peer(1), 150, 0),
            "slave 1 was not sent the log up to 150"
        );
        assert_eq!(up_to_150.load(Ordering::SeqCst), WAITING);
        slaves.record_sent(peer(2), 150);
        assert!(slaves.record_ack(peer(2), 150, 0));
        assert_eq!(
            (
                up_to_150.load(Ordering::SeqCst),
                up_to_151.load(Ordering::SeqCst)
            ),
            (REPLICATED, WAITING)
        );
        assert_eq!(
            start_send(&slaves, 150, FAR).load(Ordering::SeqCst),
            REPLICATED,
            "at once"
        );
    }

    #[test]
    fn only_an_earlier_deadline_wakes_the_task_that_fails_late_sends() {
        let slaves = Slaves::default();
        let wakes = |limit| {
            start_send(&slaves, 5, limit);
            slaves.fail_waiting();
            futures_util::FutureExt::now_or_never(slaves.deadline_changed.notified()).is_some()
        };
        assert_eq!([FAR, FAR, FAR / 2].map(wakes), [true, false, true]);
    }

    #[tokio::test]
    async fn sends_hear_of_their_deadline_in_order_and_once() {
        let slaves = Slaves::default();
        let first = start_send(&slaves, 5, Duration::from_millis(20));
        let second = start_send(&slaves, 6, FAR);
        tokio::select! {
            biased;
            () = slaves.expire() => {}
            () = async {
                while first.load(Ordering::SeqCst) == WAITING {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            } => {}
        }
        assert_eq!(
            (first.load(Ordering::SeqCst), second.load(Ordering::SeqCst)),
            (FAILED, WAITING)
        );
    }
}
