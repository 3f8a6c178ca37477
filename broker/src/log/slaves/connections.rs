//! Which slaves are connected, and how much of the log each was sent and has acknowledged.

use std::net::SocketAddr;
use std::time::Duration;

use minimq_store::Member;
use tokio::time::Instant;

use super::flow::Flow;
use super::{Slave, Slaves, State};

const MAX_SLAVES: usize = 64;
/// Maximum number of IP addresses with an `AddressHistory`.
const MAX_KNOWN_ADDRESSES: usize = 1024;
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AddSlaveError {
    #[error("{MAX_SLAVES} slaves are connected already")]
    TooMany,
    #[error("another slave with brokerId={0} is connected: give each a number of its own")]
    SameId(i64),
}

#[derive(Debug, Default)]
pub(super) struct AddressHistory {
    /// The offset up to which the log was sent to this address since this broker started.
    ///
    /// A RocketMQ slave may connect with a longer log than this master had at its start. The excess could be messages
    /// that the master lost in a crash, so the slave is accepted only if its log ends within `sent`.
    sent: i64,
    refusal_logged_at: Option<Instant>,
}

impl Slaves {
    /// Adds a slave to which the log is sent from `start_offset` on. `member` is `None` for a RocketMQ 4.9.8 slave.
    /// `slave_end` is the log end that the slave has reported, and is used only for such a slave.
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

    /// `frame_sent_at` is when the master sent the acknowledged frame. The slave's lease is renewed from that time.
    /// Returns false, and ignores the acknowledgement, if the slave was never sent the log up to `end`.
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
        let finished_sends = state.take_replicated();
        drop(state);
        let is_replicated = true;
        finished_sends.notify(is_replicated);
        true
    }

    /// Whether any slave is connected, or was sent a part of the log since this broker started.
    pub(crate) fn has_served(&self) -> bool {
        let state = self.state.lock();
        !state.connected.is_empty() || state.addresses.values().any(|known| known.sent > 0)
    }

    /// The highest log offset sent to the peer's IP address since this broker started, or 0 if unknown.
    pub(crate) fn highest_offset_sent_to(&self, peer: SocketAddr) -> i64 {
        let state = self.state.lock();
        state
            .addresses
            .get(&peer.ip())
            .map_or(0, |known| known.sent)
    }

    /// A refused connection is logged at most once in `REFUSAL_LOG_INTERVAL` for each IP address.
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

    /// Why listening on the replication port has failed, if it has.
    pub fn trouble(&self) -> Option<String> {
        self.listen_error.lock().clone()
    }

    pub(crate) fn set_listen_error(&self, error: String) {
        *self.listen_error.lock() = Some(error);
    }
}

impl State {
    pub(super) fn has_rocketmq_slave(&self) -> bool {
        self.connected.values().any(|slave| slave.member.is_none())
    }

    /// The history of the peer's IP address, created on first use. `None` if the table is full.
    fn address_history(&mut self, peer: SocketAddr) -> Option<&mut AddressHistory> {
        if self.addresses.len() >= MAX_KNOWN_ADDRESSES && !self.addresses.contains_key(&peer.ip()) {
            return None;
        }
        Some(self.addresses.entry(peer.ip()).or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(host: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, host], 5))
    }

    #[test]
    fn slaves_have_numbers_of_their_own_and_one_that_comes_again_replaces_itself() {
        let slaves = Slaves::default();
        let connect = |host, broker_id, store_id| {
            let member = Member {
                broker_id,
                store_id,
            };
            slaves.add(peer(host), Some(member), 0, 0)
        };
        assert_eq!(connect(1, 1, 7), Ok(()));
        assert_eq!(connect(2, 1, 8), Err(AddSlaveError::SameId(1)));
        assert_eq!(connect(3, 1, 7), Ok(()));
        assert!(
            !slaves.remove(peer(1)),
            "the connection from host 3 has replaced this one"
        );
        // One slave is connected. Add more until there are `MAX_SLAVES`.
        for host in 4..=u8::try_from(MAX_SLAVES).unwrap() + 2 {
            assert_eq!(connect(host, host.into(), 7), Ok(()));
        }
        assert_eq!(connect(100, 100, 7), Err(AddSlaveError::TooMany));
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
}
