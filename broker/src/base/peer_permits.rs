//! Concurrency limits for requests whose handlers wait for another process, such as a consumer or a slave.

use std::sync::Arc;

use tokio::sync::Semaphore;

/// The kind of process that a request handler waits for.
#[derive(Clone, Copy)]
pub(crate) enum Peer {
    Consumers,
    /// The processes that run consumers' message filters.
    FilterServers,
    Slaves,
    /// Brokers of other broker sets. A set is a master and its slaves, which share a broker name.
    OtherSets,
    /// The tiered storage for old messages: a folder or S3.
    Archive,
}

/// One semaphore for each kind of [`Peer`], so that an unresponsive peer delays only the requests that need that kind.
pub(crate) struct PeerPermits([Arc<Semaphore>; 5]);

impl PeerPermits {
    /// Creates `count` permits for each kind of peer.
    pub(crate) fn new(count: usize) -> Self {
        Self(std::array::from_fn(|_| Arc::new(Semaphore::new(count))))
    }

    pub(crate) fn semaphore(&self, peer: Peer) -> Arc<Semaphore> {
        self.0[peer as usize].clone()
    }
}
