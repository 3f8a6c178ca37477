//! The state of one client connection. One socket read can contain many requests: some are collected here and handled
//! together at the end of that read.

use std::sync::Arc;

use minimq_protocol::Command;
use minimq_protocol::internal::gateway::Source;
use minimq_remoting::Connection;
use minimq_remoting::internal::source_of;
use minimq_store::Store;
use tokio_util::sync::DropGuard;

use crate::consume::positions::ConnectionReads;
use crate::statistics::{GetCache, ReadTimer};

use super::collected::CollectedSends;
use super::forward::ForwardQueue;

/// Index of the listener for RocketMQ's VIP port, `listenPort` minus 2.
const VIP_LISTENER: usize = 1;

/// The state of one connection.
#[derive(Debug)]
pub(crate) struct Session {
    /// The send requests of the current socket read. They are appended to the commit log as one batch.
    pub(crate) sends: CollectedSends,
    /// Other requests of the current read, which must run after the sends that preceded them.
    pub(crate) after_sends: Vec<RequestAfterSends>,
    /// Requests of the current read that wait until the broker has caught up with the catalog (the cluster-wide
    /// metadata). `None` if the broker is up to date.
    pub(crate) awaiting_catalog: Option<Vec<Command>>,
    /// Requests of the current read that this broker forwards to a new master.
    pub(crate) forwarded: ForwardQueue,
    /// Cached statistics counters for this connection's pulls.
    pub(crate) pull_stats: GetCache,
    /// The offsets that this connection has asked for and read at.
    pub(crate) reads: ConnectionReads,
    /// Measures the latency of each stage of handling this connection's sends.
    pub(crate) timer: ReadTimer,
    /// Whether the client uses the VIP port, which does not serve pulls.
    pub(crate) vip: bool,
    connection: Connection,
    /// If the peer is a proxy, it can keep one long poll open to learn when its client's access rights are revoked.
    /// Dropping this guard ends that poll.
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

    /// Where the requests come from, for access control.
    pub(crate) fn source(&self) -> Source {
        source_of(&self.connection)
    }
}

/// A request that has to take effect after the sends that were read before it.
#[derive(Debug)]
pub(crate) struct RequestAfterSends {
    /// The number of collected sends that precede this request.
    pub(crate) sends_before: usize,
    pub(crate) command: Command,
}
