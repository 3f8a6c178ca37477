//! A consumer's view of its lock on a queue. The lease decides whether the consumer may commit offsets and run ordered
//! handlers.

use std::time::Duration;

use minimq_remoting::Connection;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::error::Error;

/// A queue's lock usually passes from one group member to another within this time.
pub(super) const HANDOVER_TIME: Duration = Duration::from_secs(3);
/// For this long after a renewal, the consumer may commit and start ordered handlers. Later it waits for a new renewal.
const VALID_FOR: Duration = Duration::from_secs(30);
/// Ordered handlers that still run are cancelled when the last renewal is this old. The broker keeps the lock for 60 s.
const EXPIRES_AFTER: Duration = Duration::from_secs(55);

#[derive(Clone)]
pub(super) enum LockState {
    Requested,
    /// The lock request has failed.
    Unavailable(Error),
    Refused(LockHolder),
    Held {
        /// When the last successful request was sent.
        since: Instant,
        /// The connection on which the lock was granted. Once it closes, another member may take the lock.
        connection: Connection,
    },
    /// The lock was held, and then another client got it.
    Lost,
}

#[derive(Clone, Copy)]
pub(super) enum LockHolder {
    /// The broker confirms that the holder is a live member of the group.
    Member,
    /// The broker does not say who holds the lock, so the holder may have crashed.
    Unknown,
}

impl LockState {
    /// Whether the lock is known to belong to another client, even if this consumer never held it.
    fn is_lost(&self) -> bool {
        matches!(self, Self::Lost | Self::Refused(LockHolder::Member))
    }

    fn is_owner(&self) -> bool {
        match self {
            Self::Held { since, connection } => {
                since.elapsed() < VALID_FOR && !connection.is_closed()
            }
            // Only an unordered consumer acquires a queue without its lock, for example if the broker grants no locks.
            // It counts as the owner until another member is known to hold the lock.
            other => !other.is_lost(),
        }
    }
}

#[derive(Clone)]
pub(super) struct Lease(watch::Receiver<LockState>);

impl Lease {
    pub(super) fn new(state: watch::Receiver<LockState>) -> Self {
        Self(state)
    }

    /// Waits for the result of the next lock request. On a new lease, returns the latest result at once.
    pub(super) async fn next_state(&mut self) -> LockState {
        match self.0.changed().await {
            Ok(()) => self.0.borrow_and_update().clone(),
            Err(_) => LockState::Lost,
        }
    }

    /// How long ago the lock was renewed, if it is held.
    pub(super) fn age(&self) -> Option<Duration> {
        match *self.0.borrow() {
            LockState::Held { since, .. } => Some(since.elapsed()),
            _ => None,
        }
    }

    /// Whether the consumer may act as the queue's owner. Ask only after the queue is acquired: a lock that is merely
    /// requested also gives `true`.
    pub(super) fn is_owner(&self) -> bool {
        self.0.borrow().is_owner()
    }

    /// Whether the consumer is still the owner. If the last renewal is too old or its connection has closed, waits
    /// until the lock is renewed or lost.
    pub(super) async fn confirm_owner(&self) -> bool {
        let mut state = self.0.clone();
        let decided = state
            .wait_for(|state| state.is_owner() || state.is_lost())
            .await;
        decided.is_ok_and(|state| !state.is_lost())
    }

    pub(super) async fn wait_until_lost(&self) {
        _ = self.0.clone().wait_for(LockState::is_lost).await;
    }

    /// Returns when another client has the lock, or could get it soon.
    pub(super) async fn wait_until_expired(&self) {
        let mut lease = self.clone();
        let mut state = lease.0.borrow_and_update().clone();
        while let LockState::Held { since, .. } = state {
            state = timeout_at(since + EXPIRES_AFTER, lease.next_state())
                .await
                .unwrap_or(LockState::Lost);
            // Check the previous renewal's age again. After the process was suspended, a late renewal may arrive before
            // the timer fires, although the lock may have expired in between.
            if since.elapsed() >= EXPIRES_AFTER {
                return;
            }
        }
    }

    /// Waits until the lock is released, which closes the state's channel.
    pub(super) async fn wait_until_released(mut self) {
        while self.0.changed().await.is_ok() {}
    }
}
