//! Tracks the connected slaves, their progress, and the sends that wait for them.
//!
//! A send waits for all mini-MQ slaves that are in sync (`in_sync`). Without any, one RocketMQ 4.9.8 slave is enough.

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

use set::Set;
use waiting::{Over, WaitingSends};

pub(crate) use flow::Flow;
pub(super) use set::must_restore;
pub(crate) use waiting::Waiter;

/// Maximum number of connected slaves.
const MOST_SLAVES: usize = 64;
/// Maximum number of remembered addresses. Other slaves can resume only below the log's end at the start.
const KNOWN_ADDRESSES: usize = 1024;
/// The log names a refused address once in this time.
const TELL_EVERY: Duration = Duration::from_secs(60);
/// How long a broker that stops waits for slaves to have its last messages.
const FAREWELL: Duration = Duration::from_secs(1);
/// How long a master that has stepped down waits until its slaves have heard that.
const DISMISSAL: Duration = Duration::from_millis(200);

/// The slaves of this broker.
#[derive(Debug, Default)]
pub struct Slaves {
    /// Where the log ended when this broker started, or became master.
    end_at_start: AtomicI64,
    /// This master accepts no more messages, and slaves that have all of them may take its place.
    steps_down: Mutex<CancellationToken>,
    /// No more is sent to slaves.
    pub(crate) ended: CancellationToken,
    state: Mutex<State, { rank::SLAVES }>,
    /// The first deadline has changed.
    deadlines: Notify,
    trouble: Mutex<Option<String>>,
}

#[derive(Default)]
struct State {
    connected: HashMap<SocketAddr, Slave>,
    addresses: HashMap<IpAddr, Address>,
    /// Some slave of RocketMQ 4.9.8 has all of the log below this.
    acknowledged: i64,
    /// The mini-MQ slaves that are in sync.
    set: Set,
    waiting: WaitingSends,
}

impl std::fmt::Debug for State {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("State")
            .field("connected", &self.connected)
            .field("acknowledged", &self.acknowledged)
            .field("set", &self.set)
            .field("waiting", &self.waiting.len())
            .finish_non_exhaustive()
    }
}

/// A connected slave.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Slave {
    /// It was sent the log up to here.
    pub sent: i64,
    /// It has the log up to here.
    pub acknowledged: i64,
    /// How fast it is sent.
    pub flow: Flow,
    /// Which broker and store it is; `None`: one of RocketMQ 4.9.8, which does not say.
    pub member: Option<Member>,
    /// Whether sends wait for it, and it has all that is confirmed.
    pub in_sync: bool,
}

/// Why another slave cannot connect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Crowded {
    #[error("{MOST_SLAVES} slaves are connected already")]
    TooMany,
    #[error("another slave with brokerId={0} is connected: give each a number of its own")]
    SameId(i64),
}

#[derive(Debug, Default)]
struct Address {
    /// End of what it was sent since this broker started.
    sent: i64,
    /// When the log named it last.
    told: Option<Instant>,
}

impl Slaves {
    /// Starts without slaves.
    pub(crate) fn new(
        store: &Arc<Store>,
        keys: &BrokerConfig,
        when_alone: WhenAlone,
        lease: Duration,
    ) -> Self {
        let slaves = Self {
            end_at_start: store.log().max_offset().get().into(),
            ..Self::default()
        };
        slaves.state.lock().set = Set::new(store.clone(), keys, when_alone, lease);
        slaves.pass(keys);
        slaves
    }

    /// Fires when this master steps down.
    pub(crate) fn steps_down(&self) -> CancellationToken {
        self.steps_down.lock().clone()
    }

    /// This broker becomes master, and its log goes on at `end`.
    pub(crate) fn lead(&self, role: BrokerRole, end: i64) {
        self.begin_at(end);
        self.state.lock().set.lead(role);
    }

    /// This broker is no longer master: it fails the waiting sends, releases its slaves from their leases, and forgets them.
    pub(crate) async fn dismiss(&self) {
        // Before the leases end, so that no late acknowledgement confirms anything.
        self.state.lock().set.follow();
        self.fail_waiting();
        std::mem::take(&mut *self.steps_down.lock()).cancel();
        let begun = Instant::now();
        while begun.elapsed() < DISMISSAL
            && self
                .connected()
                .iter()
                .any(|(_, slave)| slave.member.is_some())
        {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        let mut state = self.state.lock();
        state.connected.clear();
        state.acknowledged = 0;
    }

    /// On a slave: consumers may read up to here; `None`: all of the log.
    pub(crate) fn master_confirms(&self, confirmed: Option<PhysicalOffset>) {
        self.state.lock().set.master_confirms(confirmed);
    }

    /// The slave at `peer` is about to stop.
    pub(crate) fn leaves(&self, peer: SocketAddr) {
        self.change_set(|state| {
            if let Some(member) = state.connected.get(&peer).and_then(|slave| slave.member) {
                state.set.in_sync().leaves(member);
            }
        });
    }

    /// Whether sends wait for the slave at `peer`.
    pub(crate) fn is_waited_for(&self, peer: SocketAddr) -> bool {
        let mut state = self.state.lock();
        let member = state.connected.get(&peer).and_then(|slave| slave.member);
        member.is_some_and(|member| state.set.in_sync().counts(member))
    }

    /// Updates the in-sync set after `change`, and answers the sends that need not wait any longer.
    fn change_set(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        let was_waited_for = state.set.is_waited_for();
        change(&mut state);
        state.set.update(None);
        let done = state.copied();
        let is_alone = was_waited_for && !state.set.is_waited_for() && !state.has_stock();
        drop(state);
        done.tell(true);
        if is_alone {
            self.fail_waiting();
        }
    }

    /// The log of this master goes on at `end`.
    pub(crate) fn begin_at(&self, end: i64) {
        self.end_at_start.store(end, Ordering::Relaxed);
    }

    /// Where the log ended when this broker started, or became master.
    pub(crate) fn end_at_start(&self) -> i64 {
        self.end_at_start.load(Ordering::Relaxed)
    }

    /// The slaves that are in sync.
    pub(crate) fn in_sync_members(&self) -> Vec<Member> {
        self.state.lock().set.in_sync().members().collect()
    }

    /// Adds a slave that copies from `at` on. A RocketMQ 4.9.8 slave already has the log up to `has`.
    pub(crate) fn begin(
        &self,
        peer: SocketAddr,
        member: Option<Member>,
        has: i64,
        at: i64,
    ) -> Result<(), Crowded> {
        let slave = Slave {
            sent: at,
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
            state.set.in_sync().returns(member);
            let mut others = state.connected.values().filter_map(|other| other.member);
            if others.any(|other| other.broker_id == member.broker_id) {
                return Err(Crowded::SameId(member.broker_id));
            }
        }
        if state.connected.len() >= MOST_SLAVES {
            return Err(Crowded::TooMany);
        }
        state.connected.insert(peer, slave);
        drop(state);
        if member.is_none() {
            self.acknowledged(peer, has, 0);
        }
        Ok(())
    }

    /// Removes a slave. Returns whether it was connected.
    pub(crate) fn end(&self, peer: SocketAddr) -> bool {
        self.state.lock().connected.remove(&peer).is_some()
    }

    /// Waits briefly until slaves have the log up to `end`.
    pub(crate) async fn get_all(&self, end: i64) {
        let lacks = |(_, slave): &(_, Slave)| slave.acknowledged < end;
        let begun = Instant::now();
        while begun.elapsed() < FAREWELL && self.connected().iter().any(lacks) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// For a broker that stops: fails waiting sends while no slave is connected, and all of them after `patience`. Their
    /// connections are still open then, so the producers learn that the messages are stored here.
    pub(crate) async fn hurry(&self, patience: Duration) -> Infallible {
        let begun = Instant::now();
        loop {
            if begun.elapsed() >= patience || self.connected().is_empty() {
                self.fail_waiting();
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Waits briefly until slaves have the log up to `end`, and ends all connections.
    pub(crate) async fn finish(&self, end: i64) {
        self.get_all(end).await;
        self.end_all();
    }

    /// Ends all connections, accepts no new ones, and fails all waiting sends.
    pub(crate) fn end_all(&self) {
        self.ended.cancel();
        self.fail_waiting();
    }

    fn fail_waiting(&self) {
        let left = self.state.lock().waiting.all();
        left.tell(false);
    }

    /// Whether any slave was sent something since this broker started.
    pub(crate) fn has_served(&self) -> bool {
        let state = self.state.lock();
        !state.connected.is_empty() || state.addresses.values().any(|known| known.sent > 0)
    }

    /// Why no slave can connect, if so.
    pub fn trouble(&self) -> Option<String> {
        self.trouble.lock().clone()
    }

    pub(crate) fn set_trouble(&self, trouble: String) {
        *self.trouble.lock() = Some(trouble);
    }

    /// A slave is about to be sent the log up to `end`.
    pub(crate) fn sends(&self, peer: SocketAddr, end: i64) {
        let mut state = self.state.lock();
        if let Some(slave) = state.connected.get_mut(&peer) {
            let bytes = u64::try_from(end - slave.sent).unwrap_or(0);
            slave.flow.add(bytes, Instant::now());
            slave.sent = end;
        }
        if let Some(address) = state.address(peer) {
            address.sent = address.sent.max(end);
        }
    }

    /// A slave says that it has all below `end`, after it got what was sent at `time`. `false`: it was not sent so much, and the
    /// claim counts for nothing.
    pub(crate) fn acknowledged(&self, peer: SocketAddr, end: i64, time: i64) -> bool {
        let mut state = self.state.lock();
        let slave = state.connected.get_mut(&peer);
        let Some(slave) = slave.filter(|slave| end <= slave.sent) else {
            return false;
        };
        slave.acknowledged = end;
        match slave.member {
            Some(member) => {
                state.set.renew_lease(member, time);
                state.set.update(Some((member, end)));
            }
            None => state.acknowledged = state.acknowledged.max(end),
        }
        let done = state.copied();
        drop(state);
        done.tell(true);
        true
    }

    /// Since when this master lacks a lease, or enough members in sync.
    pub(crate) fn shut_since(&self) -> Option<Instant> {
        self.state.lock().set.shut_since
    }

    /// [`Slaves::pass`] has to be called within this time, so that no message is taken without a lease.
    pub(crate) fn lease_left(&self) -> Duration {
        self.state.lock().set.lease_left().unwrap_or(Duration::MAX)
    }

    /// Applies the current settings and removes lagging slaves from the in-sync set.
    pub(crate) fn pass(&self, keys: &BrokerConfig) {
        self.change_set(|state| state.set.configure(keys));
    }

    /// The name servers agree on these slaves, by `brokerId`.
    pub(crate) fn agreed(&self, version: i64, slaves: BTreeSet<i64>) {
        self.change_set(|state| state.set.in_sync().agree(version, slaves));
    }

    /// The name servers find the disks of these members slow, by `brokerId`.
    pub(crate) fn set_slow(&self, slow: Vec<i64>) {
        self.state.lock().set.in_sync().set_slow(slow);
    }

    /// Whether this is a master that needs a slave, and has a lease from none.
    pub(crate) fn is_isolated(&self) -> bool {
        self.state.lock().set.is_isolated()
    }

    /// The slaves that this master wants in the in-sync set, and the version that they are to replace.
    pub(crate) fn proposal(&self) -> Option<(i64, BTreeSet<i64>)> {
        self.state.lock().set.propose()
    }

    /// Whether the name servers still have to agree on what this master proposes.
    pub(crate) fn proposes_change(&self) -> bool {
        self.state.lock().set.in_sync().proposes_change()
    }

    /// Consumers see the log up to here; `None`: all of it.
    pub(crate) fn limit(&self) -> Option<i64> {
        self.state.lock().set.limit()
    }

    /// End of what an address was sent since this broker started.
    pub(crate) fn sent_before(&self, peer: SocketAddr) -> i64 {
        let state = self.state.lock();
        state
            .addresses
            .get(&peer.ip())
            .map_or(0, |known| known.sent)
    }

    /// Whether to log the refusal of this address. Limits such lines to one per [`TELL_EVERY`].
    pub(crate) fn tells(&self, peer: SocketAddr) -> bool {
        let mut state = self.state.lock();
        let Some(address) = state.address(peer) else {
            return false;
        };
        let tells = address.told.is_none_or(|told| told.elapsed() >= TELL_EVERY);
        if tells {
            address.told = Some(Instant::now());
        }
        tells
    }

    /// The connected slaves.
    pub fn connected(&self) -> Vec<(SocketAddr, Slave)> {
        let state = self.state.lock();
        let mut all: Vec<_> = state.connected.iter().map(|(a, s)| (*a, *s)).collect();
        for (_, slave) in &mut all {
            slave.in_sync = slave.member.is_some_and(|member| state.set.has(member));
        }
        all.sort_by_key(|(peer, _)| *peer);
        all
    }

    /// Whether a send is to wait for slaves: mini-MQ slaves count, or one of RocketMQ 4.9.8 lacks less than `most` bytes
    /// below `end`.
    pub(crate) fn are_near(&self, end: i64, most: i64) -> bool {
        let state = self.state.lock();
        state.set.is_waited_for() || state.has_stock() && end - state.acknowledged < most
    }

    /// Calls `waiter` when slaves have the log up to `end`, or at the deadline.
    pub(crate) fn wait(&self, end: i64, deadline: Instant, waiter: Waiter) {
        let mut state = self.state.lock();
        let is_copied = state.copied_up_to() >= end;
        if is_copied || self.ended.is_cancelled() {
            drop(state);
            return waiter(is_copied);
        }
        let is_first = state.waiting.add(end, deadline, waiter);
        drop(state);
        if is_first {
            self.deadlines.notify_one();
        }
    }

    /// Fails waiting sends at their deadlines. Never returns.
    pub(crate) async fn expire(&self) {
        loop {
            let first = self.state.lock().waiting.first_deadline();
            let Some(first) = first else {
                self.deadlines.notified().await;
                continue;
            };
            tokio::select! {
                biased;
                () = tokio::time::sleep_until(first) => {}
                () = self.deadlines.notified() => continue,
            }
            let late = self.state.lock().waiting.late(Instant::now());
            late.tell(false);
        }
    }
}

impl State {
    /// Whether a slave of RocketMQ 4.9.8 is connected.
    fn has_stock(&self) -> bool {
        self.connected.values().any(|slave| slave.member.is_none())
    }

    fn address(&mut self, peer: SocketAddr) -> Option<&mut Address> {
        if self.addresses.len() >= KNOWN_ADDRESSES && !self.addresses.contains_key(&peer.ip()) {
            return None;
        }
        Some(self.addresses.entry(peer.ip()).or_default())
    }

    /// The offset up to which sends count as replicated.
    fn copied_up_to(&self) -> i64 {
        if self.set.is_waited_for() {
            self.set.copied()
        } else {
            self.acknowledged
        }
    }

    /// Sends whose messages are copied now.
    fn copied(&mut self) -> Over {
        let end = self.copied_up_to();
        self.waiting.copied(end)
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
        assert!(!slaves.are_near(10, 1000), "there is none");
        assert_eq!(slaves.begin(peer(1), None, 100, 100), Ok(()));
        assert_eq!(slaves.begin(peer(2), None, 50, 50), Ok(()));
        assert!(slaves.are_near(1099, 1000));
        assert!(!slaves.are_near(1100, 1000));
        let heard = note(&slaves, 150, FAR);
        let later = note(&slaves, 151, FAR);
        assert!(
            !slaves.acknowledged(peer(1), 150, 0),
            "it was not sent that"
        );
        assert_eq!(heard.load(Ordering::SeqCst), 0);
        slaves.sends(peer(2), 150);
        assert!(slaves.acknowledged(peer(2), 150, 0));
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
            slaves.begin(peer(last), Some(member), 0, 0)
        };
        assert_eq!(begin(1, 1, 7), Ok(()));
        assert_eq!(begin(2, 1, 8), Err(Crowded::SameId(1)));
        assert_eq!(begin(3, 1, 7), Ok(()));
        assert!(!slaves.end(peer(1)), "its first connection");
        for last in 4..=u8::try_from(MOST_SLAVES).unwrap() + 2 {
            assert_eq!(begin(last, last.into(), 7), Ok(()));
        }
        assert_eq!(begin(100, 100, 7), Err(Crowded::TooMany));
    }

    #[test]
    fn an_address_is_known_by_what_it_was_sent_after_it_has_gone() {
        let slaves = Slaves::default();
        assert_eq!(slaves.begin(peer(1), None, 0, 0), Ok(()));
        slaves.sends(peer(1), 70);
        assert!(slaves.end(peer(1)) && !slaves.end(peer(1)));
        assert!(slaves.connected().is_empty());
        assert_eq!(slaves.sent_before(SocketAddr::new(peer(1).ip(), 9)), 70);
        assert_eq!(slaves.sent_before(peer(2)), 0);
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
