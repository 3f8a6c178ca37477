//! The registry of all connections of a server or client. A periodic sweep closes connections that are idle, whose
//! writes have stalled, or whose peer does not complete a frame. Connections therefore need no timers of their own for
//! these limits.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::budget::{Budget, Budgets};
use crate::connection::{Connection, ConnectionParams, RequestEncoding};
use crate::error::CloseReason;
use crate::limits::Limits;

/// A connection and its counters at the last check.
struct Entry {
    connection: Connection,
    received_bytes: u64,
    sent_bytes: u64,
    frames: u64,
    idle_since: Instant,
    write_stalled_since: Instant,
    frame_incomplete_since: Instant,
}

pub(crate) struct Registry {
    limits: Arc<Limits>,
    budgets: Arc<Budgets>,
    next_id: AtomicU64,
    entries: Mutex<HashMap<u64, Entry>>,
}

impl Registry {
    pub(crate) fn new(limits: Limits) -> Arc<Self> {
        let budgets = Budgets {
            partial_frames: Budget::new(limits.begun_bytes_all),
            queued: Budget::new(limits.outbox_bytes_all),
        };
        Self::with_budgets(limits, Arc::new(budgets))
    }

    pub(crate) fn with_budgets(limits: Limits, budgets: Arc<Budgets>) -> Arc<Self> {
        Arc::new(Self {
            limits: Arc::new(limits),
            budgets,
            next_id: AtomicU64::new(1),
            entries: Mutex::default(),
        })
    }

    pub(crate) fn limits(&self) -> &Arc<Limits> {
        &self.limits
    }

    /// Parameters for a new connection, with a unique id and the defaults of the server side.
    pub(crate) fn new_params(&self, peer: SocketAddr, local: SocketAddr) -> ConnectionParams {
        ConnectionParams {
            id: self.next_id.fetch_add(1, Ordering::Relaxed),
            peer,
            local,
            // The index of the server's first listening address.
            listener: 0,
            limits: self.limits.clone(),
            budgets: self.budgets.clone(),
            request_encoding: RequestEncoding::AsPeer,
            // Servers have no dead-peer timeout, because a healthy client may pause, or ignore an unknown request.
            // Missing heartbeats and the idle timeout reveal dead clients.
            dead_peer_timeout: None,
            signer: None,
            latencies: None,
            requires_certificate: false,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.lock().len()
    }

    /// `None` if the limit of connections is reached.
    pub(crate) fn add(self: &Arc<Self>, connection: &Connection) -> Option<RegistrationGuard> {
        let now = Instant::now();
        let mut entries = self.entries.lock();
        if entries.len() >= self.limits.connections {
            return None;
        }
        let entry = Entry {
            connection: connection.clone(),
            received_bytes: 0,
            sent_bytes: 0,
            frames: 0,
            idle_since: now,
            write_stalled_since: now,
            frame_incomplete_since: now,
        };
        entries.insert(connection.id(), entry);
        Some(RegistrationGuard {
            registry: self.clone(),
            connection: connection.clone(),
        })
    }

    pub(crate) fn connections(&self) -> Vec<Connection> {
        self.entries
            .lock()
            .values()
            .map(|entry| entry.connection.clone())
            .collect()
    }

    /// Ends when the registry is dropped.
    pub(crate) async fn sweep_periodically(registry: Weak<Self>) {
        let interval = match registry.upgrade() {
            Some(registry) => registry.sweep_interval(),
            None => return,
        };
        loop {
            tokio::time::sleep(interval).await;
            let Some(registry) = registry.upgrade() else {
                return;
            };
            registry.sweep();
        }
    }

    fn sweep_interval(&self) -> Duration {
        let Limits {
            idle,
            write_stall,
            frame_time,
            ..
        } = *self.limits;
        (idle.min(write_stall).min(frame_time) / 4)
            .clamp(Duration::from_millis(5), Duration::from_secs(5))
    }

    fn sweep(&self) {
        let now = Instant::now();
        for entry in self.entries.lock().values_mut() {
            if let Some(reason) = entry.check_timeouts(now, &self.limits) {
                entry.connection.close(reason);
            }
        }
    }
}

/// Keeps a connection in the registry until its task ends, for whatever reason.
pub(crate) struct RegistrationGuard {
    registry: Arc<Registry>,
    connection: Connection,
}

impl Drop for RegistrationGuard {
    fn drop(&mut self) {
        // `end` refuses all later frames and calls. `set_ended` below wakes the tasks that wait for the end.
        self.connection.end(&CloseReason::Shutdown);
        {
            let mut entries = self.registry.entries.lock();
            entries.remove(&self.connection.id());
            if entries.is_empty() {
                entries.shrink_to(64);
            }
        }
        self.connection.set_ended();
    }
}

impl Entry {
    fn check_timeouts(&mut self, now: Instant, limits: &Limits) -> Option<CloseReason> {
        let shared = &self.connection.shared;
        let received = shared.received_bytes.load(Ordering::Relaxed);
        let sent = shared.sent_bytes.load(Ordering::Relaxed);
        let frames = shared.frames.load(Ordering::Relaxed);
        let queued_bytes = self.connection.queued_bytes();
        let has_partial_frame = shared.has_partial_frame.load(Ordering::Relaxed);

        if received != self.received_bytes || sent != self.sent_bytes {
            self.idle_since = now;
        }
        if sent != self.sent_bytes || queued_bytes == 0 {
            self.write_stalled_since = now;
        }
        if frames != self.frames || !has_partial_frame {
            self.frame_incomplete_since = now;
        }
        (self.received_bytes, self.sent_bytes, self.frames) = (received, sent, frames);

        let has_elapsed = |since: Instant, limit: Duration| now.duration_since(since) >= limit;
        if has_elapsed(self.write_stalled_since, limits.write_stall) {
            Some(CloseReason::WriteStall {
                after: limits.write_stall,
                waiting: queued_bytes,
            })
        } else if has_elapsed(self.frame_incomplete_since, limits.frame_time) {
            Some(CloseReason::SlowFrame {
                after: limits.frame_time,
            })
        } else if has_elapsed(self.idle_since, limits.idle) {
            Some(CloseReason::Idle { after: limits.idle })
        } else {
            None
        }
    }
}
