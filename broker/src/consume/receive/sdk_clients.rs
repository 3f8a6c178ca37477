//! Tracks the liveness of SDK clients by counting their calls. A load balancer may route each call through a different
//! proxy, so no single connection shows whether a client is alive.

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use crate::base::{HashMap, Mutex};

/// A client's account and client id. Clients choose their own ids, so the same id under another account is a different
/// client.
pub(crate) type SdkIdentity<'a> = (Option<&'a str>, &'a str);

type Table = Mutex<HashMap<u64, Weak<SdkClient>>>;

/// A client that waits for messages or holds unacknowledged ones.
pub(crate) struct SdkClient {
    /// Identifies this client as a holder.
    pub(super) number: u64,
    /// The number of calls seen. The client counts as alive while this grows.
    pub(super) calls: AtomicU64,
    identity_hash: u64,
    table: Arc<Table>,
}

impl Drop for SdkClient {
    fn drop(&mut self) {
        let mut table = self.table.lock();
        // The same identity may have registered again in the meantime, so remove the entry only if it is dead.
        if table
            .get(&self.identity_hash)
            .is_some_and(|known| known.strong_count() == 0)
        {
            table.remove(&self.identity_hash);
        }
    }
}

#[derive(Default)]
pub(crate) struct SdkClients {
    /// Clients by the hash of their identity, so that a long identity takes no extra memory.
    table: Arc<Table>,
    hasher: RandomState,
    next_number: AtomicU64,
}

impl SdkClients {
    /// Counts a call and returns the client, if it is registered.
    pub(crate) fn record_call(&self, identity: SdkIdentity<'_>) -> Option<Arc<SdkClient>> {
        let identity_hash = self.hasher.hash_one(identity);
        let client = self.table.lock().get(&identity_hash)?.upgrade()?;
        client.calls.fetch_add(1, Ordering::Relaxed);
        Some(client)
    }

    /// Counts a call, or registers a new client. The client stays registered while the returned `Arc` is kept.
    pub(crate) fn get_or_register(&self, identity: SdkIdentity<'_>) -> Arc<SdkClient> {
        let identity_hash = self.hasher.hash_one(identity);
        let mut table = self.table.lock();
        if let Some(client) = table.get(&identity_hash).and_then(Weak::upgrade) {
            client.calls.fetch_add(1, Ordering::Relaxed);
            return client;
        }
        let client = Arc::new(SdkClient {
            number: self.next_number.fetch_add(1, Ordering::Relaxed),
            calls: AtomicU64::new(0),
            identity_hash,
            table: self.table.clone(),
        });
        table.insert(identity_hash, Arc::downgrade(&client));
        client
    }
}
