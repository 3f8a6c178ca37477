//! Concurrency limits for requests whose handlers wait for another process, such as a consumer or a slave.

use std::sync::Arc;

use tokio::sync::Semaphore;

#[derive(Clone, Copy)]
pub(crate) enum Peer {
    Consumers,
    FilterServers,
    Slaves,
    OtherSets,
    Archive,
}

/// One semaphore for each kind of [`Peer`], so that an unresponsive peer delays only the requests that need that kind.
pub(crate) struct PeerPermits([Arc<Semaphore>; 5]);

impl PeerPermits {
    pub(crate) fn new(count: usize) -> Self {
        Self(std::array::from_fn(|_| Arc::new(Semaphore::new(count))))
    }

    pub(crate) fn semaphore(&self, peer: Peer) -> Arc<Semaphore> {
        self.0[peer as usize].clone()
    }
}
