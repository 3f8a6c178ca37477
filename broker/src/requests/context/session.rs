//! The state of one client connection. One socket read can contain many requests: some are collected here and handled
//! together at the end of that read.

use std::sync::Arc;

use minimq_protocol::Command;
use minimq_protocol::gateway::Source;
use minimq_remoting::Connection;
use minimq_store::Store;
use tokio_util::sync::DropGuard;

use super::collected::CollectedSends;
use super::forward::ForwardQueue;
use crate::consume::positions::ConnectionReads;
use crate::statistics::{GetCache, ReadTimer};

/// Index of the listener for RocketMQ's VIP port, `listenPort` minus 2.
const VIP_LISTENER: usize = 1;

#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) sends: CollectedSends,
    pub(crate) after_sends: Vec<RequestAfterSends>,
    /// Requests of the current read that wait until the broker has caught up with the catalog. `None` if the broker has
    /// caught up.
    pub(crate) awaiting_catalog: Option<Vec<Command>>,
    /// Requests that this broker forwards to its master.
    pub(crate) forwarded: ForwardQueue,
    /// Cached handles of the counters that this connection's pulls update.
    pub(crate) pull_stats: GetCache,
    /// What the client has pulled and looked up in each queue.
    pub(crate) reads: ConnectionReads,
    /// Times the processing stages for a sample of the socket reads.
    pub(crate) timer: ReadTimer,
    /// Whether the client uses the VIP port, which does not serve pulls.
    pub(crate) vip: bool,
    connection: Connection,
    /// A proxy can keep one long poll open to learn when its client's access rights are revoked. Dropping this guard
    /// ends that poll.
    pub(crate) rights_watch: Option<DropGuard>,
}

impl Session {
    pub(crate) fn new(store: Arc<Store>, connection: &Connection) -> Self {
        Self {
            sends: CollectedSends::new(store),
            after_sends: Vec::new(),
            awaiting_catalog: None,
            forwarded: ForwardQueue::new(),
            pull_stats: GetCache::default(),
            reads: ConnectionReads::new(connection.id()),
            timer: ReadTimer::default(),
            vip: connection.listener() == VIP_LISTENER,
            connection: connection.clone(),
            rights_watch: None,
        }
    }

    pub(crate) fn source(&self) -> Source {
        self.connection.source()
    }
}

/// A request that has to take effect after the sends that were read before it.
#[derive(Debug)]
pub(crate) struct RequestAfterSends {
    /// The number of collected sends that precede this request.
    pub(crate) sends_before: usize,
    pub(crate) command: Command,
}
