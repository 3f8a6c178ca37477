//! A master's view of its connected slaves: their progress, and the sends that wait for replication.
//!
//! Slaves are mini-MQ brokers, identified by a `Member`, or RocketMQ 4.9.8 brokers. A send waits for all mini-MQ slaves
//! in the in-sync set. If there are none, one RocketMQ slave is enough.
//!
//! Callbacks of sends run after the state is unlocked.
//!
//! If the name servers elect the master, it cannot change the in-sync set by itself: it sends them its `proposal`, and
//! `apply_committed` applies their decision.

mod flow;
pub(crate) mod in_sync;
mod set;
mod waiting;

use std::collections::{BTreeSet, HashMap};
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use minimq_store::{Member, PhysicalOffset, Store};
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::base::{Mutex, rank};
use crate::config::{BrokerConfig, BrokerRole, WhenAlone};

use set::ReplicationGate;
use waiting::{FinishedSends, WaitingSends};

pub(crate) use flow::Flow;
pub(super) use set::must_restore;
pub(crate) use waiting::Waiter;

const MAX_SLAVES: usize = 64;
/// Maximum number of IP addresses with an `AddressHistory`. The history shows that a reconnecting RocketMQ slave got
/// its log beyond `end_at_start` from this run of the master, and does not hold messages that the master lost in a
/// crash. Without a history, such a slave is refused.
const MAX_KNOWN_ADDRESSES: usize = 1024;
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// How long a broker that stops waits for slaves to have its last messages.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a master that has stepped down waits for its slaves to notice and disconnect.
const STEP_DOWN_TIMEOUT: Duration = Duration::from_millis(200);

/// The slaves of this broker.
#[derive(Debug, Default)]
pub struct Slaves {
    /// Where the log ended when this broker started, or became master.
    end_at_start: AtomicI64,
    /// Fires when this master accepts no more messages, so that a slave that has all of them may take over.
    step_down_token: Mutex<CancellationToken>,
    /// Fires when all slave connections are to be closed.
    pub(crate) closed: CancellationToken,
    state: Mutex<State, { rank::SLAVES }>,
    /// Signals that `State::next_expiry` has become earlier.
    deadline_changed: Notify,
    listen_error: Mutex<Option<String>>,
}

#[derive(Default)]
struct State {
    connected: HashMap<SocketAddr, Slave>,
    addresses: HashMap<IpAddr, AddressHistory>,
    /// The highest offset that any RocketMQ 4.9.8 slave has acknowledged.
    rocketmq_acknowledged: i64,
    gate: ReplicationGate,
    waiting: WaitingSends,
    /// When `expire` next looks for late sends. It stays set after those sends have finished, so that a stream of sends
    /// wakes that task once for each timeout, and not once for each send.
    next_expiry: Option<Instant>,
}

impl std::fmt::Debug for State {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("State")
            .field("connected", &self.connected)
            .field("acknowledged", &self.rocketmq_acknowledged)
            .field("set", &self.gate)
            .field("waiting", &self.waiting.len())
            .finish_non_exhaustive()
    }
}

/// A connected slave.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Slave {
    /// The offset up to which the log was sent to the slave.
    pub sent: i64,
    /// The offset up to which the slave has acknowledged the log.
    pub acknowledged: i64,
    /// The transfer rate to the slave.
    pub flow: Flow,
    /// The slave's broker and store ids. `None` for a RocketMQ 4.9.8 slave, which sends none.
    pub member: Option<Member>,
    /// Whether the slave is in the in-sync set: sends wait for it, and it has the log up to the confirmed offset.
    pub in_sync: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AddSlaveError {
    #[error("{MAX_SLAVES} slaves are connected already")]
    TooMany,
    #[error("another slave with brokerId={0} is connected: give each a number of its own")]
    SameId(i64),
}

#[derive(Debug, Default)]
struct AddressHistory {
    /// The offset up to which the log was sent to this address since this broker started.
    sent: i64,
    refusal_logged_at: Option<Instant>,
}

impl Slaves {
    pub(crate) fn new(
        store: &Arc<Store>,
        config: &BrokerConfig,
        when_alone: WhenAlone,
        lease: Duration,
    ) -> Self {
        let slaves = Self {
            end_at_start: store.log().max_offset().get().into(),
            ..Self::default()
        };
        slaves.state.lock().gate = ReplicationGate::new(store.clone(), config, when_alone, lease);
        slaves.refresh(config);
        slaves
    }

    pub(crate) fn step_down_token(&self) -> CancellationToken {
        self.step_down_token.lock().clone()
    }

    /// `end` is where the log ends.
    pub(crate) fn become_master(&self, role: BrokerRole, end: i64) {
        self.set_end_at_start(end);
        self.state.lock().gate.become_master(role);
    }

    /// Fails the waiting sends, releases the slaves from their leases, and forgets them.
    pub(crate) async fn step_down(&self) {
        // Switch to the slave role before the leases end, so that no late acknowledgement confirms anything.
        self.state.lock().gate.become_slave();
        self.fail_waiting();
        // Make each connection announce the step-down, and leave a fresh token for the next term. Then wait briefly for
        // the mini-MQ slaves to disconnect.
        std::mem::take(&mut *self.step_down_token.lock()).cancel();
        let started = Instant::now();
        while started.elapsed() < STEP_DOWN_TIMEOUT
            && self
                .connected()
                .iter()
                .any(|(_, slave)| slave.member.is_some())
        {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        let mut state = self.state.lock();
        state.connected.clear();
        state.rocketmq_acknowledged = 0;
    }

    /// On a slave: sets the offset up to which consumers may read; `None`: all of the log.
    pub(crate) fn set_confirmed_by_master(&self, confirmed: Option<PhysicalOffset>) {
        self.state.lock().gate.set_confirmed_by_master(confirmed);
    }

    pub(crate) fn mark_leaving(&self, peer: SocketAddr) {
        self.update_in_sync_set(|state| {
            if let Some(member) = state.connected.get(&peer).and_then(|slave| slave.member) {
                state.gate.in_sync().mark_leaving(member);
            }
        });
    }

    pub(crate) fn is_waited_for(&self, peer: SocketAddr) -> bool {
        let mut state = self.state.lock();
        let member = state.connected.get(&peer).and_then(|slave| slave.member);
        member.is_some_and(|member| state.gate.in_sync().counts(member))
    }

    /// Applies `change`, re-evaluates the in-sync set, and answers the sends that need not wait any longer.
    fn update_in_sync_set(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        let sends_waited_for_in_sync_slaves = state.gate.decides_send_completion();
        change(&mut state);
        state.gate.update(None);
        let replicated = state.take_replicated();
        // If the last slave has gone, nothing can complete the remaining sends, so they fail at once.
        let lost_last_slave = sends_waited_for_in_sync_slaves
            && !state.gate.decides_send_completion()
            && !state.has_rocketmq_slave();
        drop(state);
        replicated.notify(true);
        if lost_last_slave {
            self.fail_waiting();
        }
    }

    pub(crate) fn set_end_at_start(&self, end: i64) {
        self.end_at_start.store(end, Ordering::Relaxed);
    }

    pub(crate) fn end_at_start(&self) -> i64 {
        self.end_at_start.load(Ordering::Relaxed)
    }

    pub(crate) fn in_sync_members(&self) -> Vec<Member> {
        self.state.lock().gate.in_sync().members().collect()
    }

    /// Adds a slave to which the log is sent from `start_offset` on. `slave_end` is the log end that the slave has
    /// reported; it is used only for a RocketMQ 4.9.8 slave.
    pub(crate) fn add(
        &self,
        peer: SocketAddr,
        member: Option<Member>,
        slave_end: i64,
        start_offset: i64,
    ) -> Result<(), AddSlaveError> {
        let slave = Slave {
            sent: start_offset,
            acknowledged: 0,
            flow: Flow::default(),
            member,
            in_sync: false,
        };
        let mut state = self.state.lock();
        if let Some(member) = member {
            // A slave that reconnects replaces its old connection.
            state
                .connected
                .retain(|_, other| other.member != Some(member));
            state.gate.in_sync().mark_reconnected(member);
            let mut others = state.connected.values().filter_map(|other| other.member);
            if others.any(|other| other.broker_id == member.broker_id) {
                return Err(AddSlaveError::SameId(member.broker_id));
            }
        }
        if state.connected.len() >= MAX_SLAVES {
            return Err(AddSlaveError::TooMany);
        }
        state.connected.insert(peer, slave);
        drop(state);
        if member.is_none() {
            // The offset that a RocketMQ slave first reports is also an acknowledgement. Such a slave grants no lease,
            // so the time argument (0) is unused.
            self.record_ack(peer, slave_end, 0);
        }
        Ok(())
    }

    /// Returns whether the slave was connected.
    pub(crate) fn remove(&self, peer: SocketAddr) -> bool {
        self.state.lock().connected.remove(&peer).is_some()
    }

    /// Waits briefly until slaves have the log up to `end`.
    pub(crate) async fn wait_for_catch_up(&self, end: i64) {
        let is_behind = |(_, slave): &(_, Slave)| slave.acknowledged < end;
        let started = Instant::now();
        while started.elapsed() < DRAIN_TIMEOUT && self.connected().iter().any(is_behind) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Runs during shutdown: fails the waiting sends whenever no slave is connected, and in any case after `timeout`.
    /// This happens before the producers' connections close, so they learn that their messages are stored but not
    /// replicated.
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

    fn fail_waiting(&self) {
        let left = self.state.lock().waiting.take_all();
        left.notify(false);
    }

    /// Whether any slave was sent something since this broker started.
    pub(crate) fn has_served(&self) -> bool {
        let state = self.state.lock();
        !state.connected.is_empty() || state.addresses.values().any(|known| known.sent > 0)
    }

    /// The error with which listening on the replication port has failed, if it has.
    pub fn trouble(&self) -> Option<String> {
        self.listen_error.lock().clone()
    }

    pub(crate) fn set_listen_error(&self, error: String) {
        *self.listen_error.lock() = Some(error);
    }

    pub(crate) fn record_sent(&self, peer: SocketAddr, end: i64) {
        let mut state = self.state.lock();
        if let Some(slave) = state.connected.get_mut(&peer) {
            let bytes = u64::try_from(end - slave.sent).unwrap_or(0);
            slave.flow.add(bytes, Instant::now());
            slave.sent = end;
        }
        if let Some(address) = state.address_history(peer) {
            address.sent = address.sent.max(end);
        }
    }

    /// Records a slave's acknowledgement of the log up to `end`. `frame_sent_at` is when the master sent the
    /// acknowledged frame; the slave's lease is renewed from that time. Returns false, and ignores the acknowledgement,
    /// if that much was never sent to the slave.
    pub(crate) fn record_ack(&self, peer: SocketAddr, end: i64, frame_sent_at: i64) -> bool {
        let mut state = self.state.lock();
        let slave = state.connected.get_mut(&peer);
        let Some(slave) = slave.filter(|slave| end <= slave.sent) else {
            return false;
        };
        slave.acknowledged = end;
        match slave.member {
            Some(member) => {
                state.gate.renew_lease(member, frame_sent_at);
                state.gate.update(Some((member, end)));
            }
            None => state.rocketmq_acknowledged = state.rocketmq_acknowledged.max(end),
        }
        let replicated = state.take_replicated();
        drop(state);
        replicated.notify(true);
        true
    }

    /// When this master began to refuse sends for lack of a lease or of enough in-sync replicas. `None` if it is not
    /// refusing.
    pub(crate) fn refusing_sends_since(&self) -> Option<Instant> {
        self.state.lock().gate.refusing_sends_since
    }

    /// The time until the first lease expires. `Slaves::refresh` has to be called by then, so that no message is
    /// accepted without a lease.
    pub(crate) fn lease_left(&self) -> Duration {
        self.state.lock().gate.lease_left().unwrap_or(Duration::MAX)
    }

    /// Applies the current settings and removes lagging slaves from the in-sync set.
    pub(crate) fn refresh(&self, config: &BrokerConfig) {
        self.update_in_sync_set(|state| {
            state.gate.configure(config);
            state.gate.measure_syncs();
        });
    }

    /// Applies the in-sync slaves that the name servers have committed, by `brokerId`.
    pub(crate) fn apply_committed(&self, version: i64, slaves: BTreeSet<i64>) {
        self.update_in_sync_set(|state| state.gate.in_sync().apply_committed(version, slaves));
    }

    /// Sets the brokers whose disks the name servers find slow, by `brokerId`.
    pub(crate) fn set_slow(&self, slow: Vec<i64>) {
        self.state.lock().gate.in_sync().set_slow(slow);
    }

    pub(crate) fn lease(&self) -> Duration {
        self.state.lock().gate.lease
    }

    pub(crate) fn is_isolated(&self) -> bool {
        self.state.lock().gate.is_isolated()
    }

    /// The in-sync set to propose to the name servers: `(version of the set to replace, broker ids of the slaves)`.
    pub(crate) fn proposal(&self) -> Option<(i64, BTreeSet<i64>)> {
        self.state.lock().gate.propose()
    }

    pub(crate) fn proposes_change(&self) -> bool {
        self.state.lock().gate.in_sync().proposes_change()
    }

    /// The offset up to which consumers may read; `None`: no limit.
    pub(crate) fn confirmed_limit(&self) -> Option<i64> {
        self.state.lock().gate.confirmed_limit()
    }

    /// The highest log offset sent to the peer's IP address since this broker started, or 0 if unknown.
    pub(crate) fn highest_offset_sent_to(&self, peer: SocketAddr) -> i64 {
        let state = self.state.lock();
        state
            .addresses
            .get(&peer.ip())
            .map_or(0, |known| known.sent)
    }

    pub(crate) fn should_log_refusal(&self, peer: SocketAddr) -> bool {
        let mut state = self.state.lock();
        let Some(address) = state.address_history(peer) else {
            return false;
        };
        let should_log = address
            .refusal_logged_at
            .is_none_or(|logged_at| logged_at.elapsed() >= REFUSAL_LOG_INTERVAL);
        if should_log {
            address.refusal_logged_at = Some(Instant::now());
        }
        should_log
    }

    /// The connected slaves.
    pub fn connected(&self) -> Vec<(SocketAddr, Slave)> {
        let state = self.state.lock();
        let mut all: Vec<_> = state.connected.iter().map(|(a, s)| (*a, *s)).collect();
        for (_, slave) in &mut all {
            slave.in_sync = slave
                .member
                .is_some_and(|member| state.gate.is_in_sync(member));
        }
        all.sort_by_key(|(peer, _)| *peer);
        all
    }

    /// Whether a send that ends at `end` can wait for replication: either sends wait for the in-sync set, or a RocketMQ
    /// 4.9.8 slave is less than `max_lag_bytes` behind.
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
}

impl State {
    fn has_rocketmq_slave(&self) -> bool {
        self.connected.values().any(|slave| slave.member.is_none())
    }

    /// The history of the peer's IP address, created on first use. `None` if the table is full.
    fn address_history(&mut self, peer: SocketAddr) -> Option<&mut AddressHistory> {
        if self.addresses.len() >= MAX_KNOWN_ADDRESSES && !self.addresses.contains_key(&peer.ip()) {
            return None;
        }
        Some(self.addresses.entry(peer.ip()).or_default())
    }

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

    fn take_replicated(&mut self) -> FinishedSends {
        let end = self.replicated_offset();
        self.waiting.take_replicated(end)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicUsize;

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
    fn slaves_have_numbers_of_their_own_and_one_that_comes_again_replaces_itself() {
        let slaves = Slaves::default();
        let begin = |last, broker_id, store_id| {
            let member = Member {
                broker_id,
                store_id,
            };
            slaves.add(peer(last), Some(member), 0, 0)
        };
        assert_eq!(begin(1, 1, 7), Ok(()));
        assert_eq!(begin(2, 1, 8), Err(AddSlaveError::SameId(1)));
        assert_eq!(begin(3, 1, 7), Ok(()));
        assert!(!slaves.remove(peer(1)), "its first connection");
        for last in 4..=u8::try_from(MAX_SLAVES).unwrap() + 2 {
            assert_eq!(begin(last, last.into(), 7), Ok(()));
        }
        assert_eq!(begin(100, 100, 7), Err(AddSlaveError::TooMany));
    }

    #[test]
    fn an_address_is_known_by_what_it_was_sent_after_it_has_gone() {
        let slaves = Slaves::default();
        assert_eq!(slaves.add(peer(1), None, 0, 0), Ok(()));
        slaves.record_sent(peer(1), 70);
        assert!(slaves.remove(peer(1)) && !slaves.remove(peer(1)));
        assert!(slaves.connected().is_empty());
        assert_eq!(
            slaves.highest_offset_sent_to(SocketAddr::new(peer(1).ip(), 9)),
            70
        );
        assert_eq!(slaves.highest_offset_sent_to(peer(2)), 0);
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
