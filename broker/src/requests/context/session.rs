//! The state of one client connection. One socket read can contain many requests: some are collected here and handled
//! together at the end of that read.

use std::sync::Arc;

use minimq_protocol::Command;
use minimq_protocol::internal::gateway::Source;
use minimq_remoting::Connection;
use minimq_remoting::internal::source_of;
use minimq_store::Store;
use tokio_util::sync::DropGuard;

use crate::statistics::{GetCache, ReadTimer};

use super::collected::CollectedSends;
use super::forward::ForwardQueue;

/// Index of the listener for RocketMQ's VIP port, `listenPort` minus 2.
const VIP_LISTENER: usize = 1;

/// The state of one connection.
#[derive(Debug)]
pub(crate) struct Session {
    /// Sends of this read, appended together at its end.
    pub(crate) sends: CollectedSends,
    /// Requests of this read that wait for some of its sends.
    pub(crate) queued: Vec<Queued>,
    /// Requests of this read that wait until the broker has caught up with the catalog (the cluster-wide metadata).
    /// `None` if the broker is up to date.
    pub(crate) held: Option<Vec<Command>>,
    /// Requests of this read that go to a new master.
    pub(crate) forwarded: ForwardQueue,
    /// Cached statistics counters for this connection's pulls.
    pub(crate) gets: GetCache,
    /// Measures the stages of this connection's sends.
    pub(crate) timer: ReadTimer,
    /// Whether the client uses the VIP port, which does not serve pulls.
    pub(crate) vip: bool,
    connection: Connection,
    /// A proxy can keep one long poll open to learn when its client loses a right. Dropping this guard ends that poll.
    pub(crate) rights_watch: Option<DropGuard>,
}

impl Session {
    pub(crate) fn new(store: Arc<Store>, connection: &Connection) -> Self {
        Self {
            sends: CollectedSends::new(store),
            queued: Vec::new(),
            held: None,
            forwarded: ForwardQueue::new(),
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
