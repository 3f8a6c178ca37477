//! Limits the requests that wait for other programs.

use std::sync::Arc;

use tokio::sync::Semaphore;

/// Whom the work of a request waits for.
#[derive(Clone, Copy)]
pub(crate) enum Peer {
    Consumers,
    FilterServers,
    Slaves,
    OtherSets,
    Archive,
}

/// Turns for the work that waits for each kind of [`Peer`]. One that is silent holds up only the requests that need it.
pub(crate) struct PeerTurns([Arc<Semaphore>; 5]);

impl PeerTurns {
    /// With so many turns for each kind.
    pub(crate) fn new(count: usize) -> Self {
        Self(std::array::from_fn(|_| Arc::new(Semaphore::new(count))))
    }

    pub(crate) fn of(&self, peer: Peer) -> Arc<Semaphore> {
        self.0[peer as usize].clone()
    }
}
