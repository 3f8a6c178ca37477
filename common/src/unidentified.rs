//! Limits the *unidentified* connections of a listener: those that were accepted, but have not yet sent a request or
//! handshake. At the limit, the oldest is *evicted* (closed). This keeps silent connections from using up the server's
//! capacity.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use tokio_util::sync::CancellationToken;

const MAX_UNIDENTIFIED: usize = 64;

/// A connection holds this token until it has identified itself, and must close if the token is cancelled.
pub type EvictionToken = Arc<CancellationToken>;

/// The unidentified connections of one port, oldest first.
#[derive(Debug, Default)]
pub struct UnidentifiedConnections(VecDeque<Weak<CancellationToken>>);

impl UnidentifiedConnections {
    /// Registers a connection. At the limit, cancels the token of the oldest connection. Idle connections cannot lock
    /// out a real client, because the client sends its request before its connection becomes the oldest.
    pub fn add(&mut self) -> EvictionToken {
        // A connection drops its token when it has identified itself or closed.
        self.0.retain(|other| other.strong_count() > 0);
        if self.0.len() >= MAX_UNIDENTIFIED
            && let Some(oldest) = self.0.pop_front().and_then(|oldest| oldest.upgrade())
        {
            oldest.cancel();
        }
        let token = EvictionToken::default();
        self.0.push_back(Arc::downgrade(&token));
        token
    }
}
