//! A master's view of its slaves. A slave is either a mini-MQ broker, identified by a `Member`, or a RocketMQ 4.9.8
//! broker.
//!
//! `connections`, `sends`, `membership` and `lifecycle` share one lock, because an acknowledgement updates its slave,
//! the in-sync set and the waiting sends together. The callbacks of sends run after that lock is released.

mod connections;
mod flow;
pub(crate) mod in_sync;
mod lifecycle;
mod membership;
mod sends;
mod set;
mod waiting;

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::time::Duration;

use minimq_store::{Member, Store};
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::base::{Mutex, rank};
use crate::config::{BrokerConfig, WhenAlone};

use connections::AddressHistory;
use set::ReplicationGate;
use waiting::WaitingSends;

pub(crate) use connections::AddSlaveError;
pub(crate) use flow::Flow;
pub(super) use set::must_restore;

/// The slaves of this broker.
#[derive(Debug, Default)]
pub struct Slaves {
    /// Where the log ended when this broker started, or became master.
    end_at_start: AtomicI64,
    /// Fires when this master accepts no more messages, so that a slave that has the whole log may take over.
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
    /// The in-sync set, and the limits that it puts on reads and writes.
    gate: ReplicationGate,
    waiting: WaitingSends,
    /// When the task `expire` next looks for sends that have timed out. This stays set even if the waiting sends finish
    /// earlier, so that a stream of sends wakes the task once per timeout, not once per send.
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
}
