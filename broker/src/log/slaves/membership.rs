//! Reads and changes the in-sync set, with the leases and the confirmed offset that depend on it.
//!
//! An elected master cannot change the in-sync set by itself. It sends its `proposal` to the name servers, and
//! `apply_committed` applies their decision.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use minimq_store::{Member, PhysicalOffset};
use tokio::time::Instant;

use crate::config::BrokerConfig;

use super::{Slaves, State};

impl Slaves {
    /// Applies the current settings and removes lagging slaves from the in-sync set.
    pub(crate) fn refresh(&self, config: &BrokerConfig) {
        self.update_in_sync_set(|state| {
            state.gate.configure(config);
            state.gate.measure_syncs();
        });
    }

    pub(crate) fn mark_leaving(&self, peer: SocketAddr) {
        self.update_in_sync_set(|state| {
            if let Some(member) = state.connected.get(&peer).and_then(|slave| slave.member) {
                state.gate.in_sync().mark_leaving(member);
            }
        });
    }

    /// `slaves` holds the `brokerId`s of the committed in-sync slaves.
    pub(crate) fn apply_committed(&self, version: i64, slaves: BTreeSet<i64>) {
        self.update_in_sync_set(|state| state.gate.in_sync().apply_committed(version, slaves));
    }

    /// Applies `change`, re-evaluates the in-sync set, and answers the sends that need not wait any longer.
    fn update_in_sync_set(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        let sends_waited_for_in_sync_slaves = state.gate.decides_send_completion();
        change(&mut state);
        let new_ack = None;
        state.gate.update(new_ack);
        let replicated_sends = state.take_replicated();
        // If the last slave has gone, nothing can complete the remaining sends, so they fail at once.
        let lost_last_slave = sends_waited_for_in_sync_slaves
            && !state.gate.decides_send_completion()
            && !state.has_rocketmq_slave();
        drop(state);
        let is_replicated = true;
        replicated_sends.notify(is_replicated);
        if lost_last_slave {
            self.fail_waiting();
        }
    }

    /// Sets the brokers whose disks the name servers find slow, by `brokerId`.
    pub(crate) fn set_slow(&self, slow: Vec<i64>) {
        self.state.lock().gate.in_sync().set_slow(slow);
    }

    /// The in-sync set to propose to the name servers: `(version of the set to replace, broker ids of the slaves)`.
    pub(crate) fn proposal(&self) -> Option<(i64, BTreeSet<i64>)> {
        self.state.lock().gate.propose()
    }

    pub(crate) fn proposes_change(&self) -> bool {
        self.state.lock().gate.in_sync().proposes_change()
    }

    pub(crate) fn in_sync_members(&self) -> Vec<Member> {
        self.state.lock().gate.in_sync().members().collect()
    }

    pub(crate) fn is_waited_for(&self, peer: SocketAddr) -> bool {
        let mut state = self.state.lock();
        let member = state.connected.get(&peer).and_then(|slave| slave.member);
        member.is_some_and(|member| state.gate.in_sync().counts(member))
    }

    pub(crate) fn lease(&self) -> Duration {
        self.state.lock().gate.lease
    }

    /// The time until the first lease expires. `Slaves::refresh` has to be called by then, so that no message is
    /// accepted without a lease.
    pub(crate) fn lease_left(&self) -> Duration {
        self.state.lock().gate.lease_left().unwrap_or(Duration::MAX)
    }

    /// Whether this master needs a slave, but has no running lease from any.
    pub(crate) fn is_isolated(&self) -> bool {
        self.state.lock().gate.is_isolated()
    }

    /// When this master began to refuse sends for lack of a lease or of enough in-sync replicas. `None` if it is not
    /// refusing.
    pub(crate) fn refusing_sends_since(&self) -> Option<Instant> {
        self.state.lock().gate.refusing_sends_since
    }

    /// The offset up to which consumers may read; `None`: no limit.
    pub(crate) fn confirmed_limit(&self) -> Option<i64> {
        self.state.lock().gate.confirmed_limit()
    }

    /// On a slave: sets the offset up to which consumers may read; `None`: all of the log.
    pub(crate) fn set_confirmed_by_master(&self, confirmed: Option<PhysicalOffset>) {
        self.state.lock().gate.set_confirmed_by_master(confirmed);
    }
}
