//! The state of one connection: requests that are collected during a read, and data that is kept between reads.

use std::sync::Arc;

use minimq_protocol::Command;
use minimq_protocol::internal::gateway::Source;
use minimq_remoting::Connection;
use minimq_remoting::internal::source_of;
use minimq_store::Store;
use tokio_util::sync::DropGuard;

use crate::statistics::{GetCache, ReadTimer};

use super::collected::Collected;
use super::forward::Forwarded;

/// Number of the VIP listener among the server's listeners.
const VIP_LISTENER: usize = 1;

/// The state of one connection.
#[derive(Debug)]
pub(crate) struct Session {
    /// Sends of this read, appended together at its end.
    pub(crate) sends: Collected,
    /// Requests of this read that wait for some of its sends.
    pub(crate) queued: Vec<Queued>,
    /// Requests of this read that wait until the broker has caught up with the catalog. `None`: it has.
    pub(crate) held: Option<Vec<Command>>,
    /// Requests of this read that go to a new master.
    pub(crate) forwarded: Forwarded,
    /// What this connection's pulls count to.
    pub(crate) gets: GetCache,
    /// Measures the stages of its sends.
    pub(crate) timer: ReadTimer,
    /// Whether the client uses the VIP port, which does not serve pulls.
    pub(crate) vip: bool,
    connection: Connection,
    /// Ends the one request by which a proxy watches the rights of its client.
    pub(crate) rights_watch: Option<DropGuard>,
}

impl Session {
    /// For a new connection of a broker with this store.
    pub(crate) fn new(store: Arc<Store>, connection: &Connection) -> Self {
        Self {
            sends: Collected::new(store),
            queued: Vec::new(),
            held: None,
            forwarded: Forwarded::new(),
            gets: GetCache::default(),
            timer: ReadTimer::default(),
            vip: connection.listener() == VIP_LISTENER,
            connection: connection.clone(),
            rights_watch: None,
        }
    }

    /// Where the requests come from, for access control.
    pub(crate) fn source(&self) -> Source {
        source_of(&self.connection)
    }
}

/// A request that has to take effect after the sends that were read before it.
#[derive(Debug)]
pub(crate) struct Queued {
    pub(crate) sends_before: usize,
    pub(crate) command: Command,
}
