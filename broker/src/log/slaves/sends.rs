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
            let first = self.state.lock().next_expiry;
            let Some(first) = first else {
                self.deadline_changed.notified().await;
                continue;
            };
            tokio::select! {
                biased;
                () = tokio::time::sleep_until(first) => {}
                () = self.deadline_changed.notified() => continue,
            }
            let late = self.state.lock().take_expired();
            late.notify(false);
        }
    }

    pub(super) fn fail_waiting(&self) {
        let left = self.state.lock().waiting.take_all();
        left.notify(false);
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
        let late = self.waiting.take_expired(Instant::now());
        self.next_expiry = self.waiting.first_deadline();
        late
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

    fn peer(last: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, last], 5))
    }

    fn note(slaves: &Slaves, end: i64, limit: Duration) -> Arc<AtomicUsize> {
        let heard = Arc::new(AtomicUsize::new(0));
        let note = heard.clone();
        let waiter =
            move |in_time| _ = note.fetch_add(if in_time { 1 } else { 100 }, Ordering::SeqCst);
        slaves.wait(end, Instant::now() + limit, Box::new(waiter));
        heard
    }

    #[test]
    fn a_send_waits_for_the_fastest_slave_and_only_for_what_that_was_sent() {
        let slaves = Slaves::default();
        assert!(!slaves.can_replicate(10, 1000), "there is none");
        assert_eq!(slaves.add(peer(1), None, 100, 100), Ok(()));
        assert_eq!(slaves.add(peer(2), None, 50, 50), Ok(()));
        assert!(slaves.can_replicate(1099, 1000));
        assert!(!slaves.can_replicate(1100, 1000));
        let heard = note(&slaves, 150, FAR);
        let later = note(&slaves, 151, FAR);
        assert!(!slaves.record_ack(peer(1), 150, 0), "it was not sent that");
        assert_eq!(heard.load(Ordering::SeqCst), 0);
        slaves.record_sent(peer(2), 150);
        assert!(slaves.record_ack(peer(2), 150, 0));
        assert_eq!(
            (heard.load(Ordering::SeqCst), later.load(Ordering::SeqCst)),
            (1, 0)
        );
        assert_eq!(note(&slaves, 150, FAR).load(Ordering::SeqCst), 1, "at once");
    }

    #[test]
    fn only_an_earlier_deadline_wakes_the_task_that_fails_late_sends() {
        let slaves = Slaves::default();
        let wakes = |limit| {
            note(&slaves, 5, limit);
            slaves.fail_waiting();
            futures_util::FutureExt::now_or_never(slaves.deadline_changed.notified()).is_some()
        };
        assert_eq!([FAR, FAR, FAR / 2].map(wakes), [true, false, true]);
    }

    #[tokio::test]
    async fn sends_hear_of_their_deadline_in_order_and_once() {
        let slaves = Slaves::default();
        let first = note(&slaves, 5, Duration::from_millis(20));
        let second = note(&slaves, 6, FAR);
        tokio::select! {
            biased;
            () = slaves.expire() => {}
            () = async {
                while first.load(Ordering::SeqCst) == 0 {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            } => {}
        }
        assert_eq!(
            (first.load(Ordering::SeqCst), second.load(Ordering::SeqCst)),
            (100, 0)
        );
    }
}
