//! A limit for connections that have not said yet what they want.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use tokio_util::sync::CancellationToken;

/// How many such connections a port keeps.
const MOST_UNIDENTIFIED: usize = 64;

/// Held by a connection until it has made itself known. If it is cancelled, the connection has to be closed.
pub type EvictionToken = Arc<CancellationToken>;

/// The connections of one port that have not made themselves known, the oldest first.
#[derive(Debug, Default)]
pub struct UnidentifiedConnections(VecDeque<Weak<CancellationToken>>);

impl UnidentifiedConnections {
    /// Adds a connection. If there are too many, the token of the oldest is cancelled: a real client speaks at once, so idle
    /// connections cannot lock it out.
    pub fn add(&mut self) -> EvictionToken {
        self.0.retain(|other| other.strong_count() > 0);
        if self.0.len() >= MOST_UNIDENTIFIED
            && let Some(oldest) = self.0.pop_front().and_then(|oldest| oldest.upgrade())
        {
            oldest.cancel();
        }
        let token = EvictionToken::default();
        self.0.push_back(Arc::downgrade(&token));
        token
    }
}
