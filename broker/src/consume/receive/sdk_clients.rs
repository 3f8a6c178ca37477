//! Whether the clients of proxies live. A balancer may give each call to another proxy, so no connection tells that.

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use crate::base::{HashMap, Mutex};

/// The account and the id of a client. A client chooses its id, so one of another account is another client.
pub(crate) type SdkIdentity<'a> = (Option<&'a str>, &'a str);

type Table = Mutex<HashMap<u64, Weak<SdkClient>>>;

/// A client that waits for messages or holds some.
pub(crate) struct SdkClient {
    pub(super) number: u64,
    /// Grows while it lives.
    pub(super) calls: AtomicU64,
    key: u64,
    table: Arc<Table>,
}

impl Drop for SdkClient {
    fn drop(&mut self) {
        let mut table = self.table.lock();
        if table
            .get(&self.key)
            .is_some_and(|known| known.strong_count() == 0)
        {
            table.remove(&self.key);
        }
    }
}

#[derive(Default)]
pub(crate) struct SdkClients {
    /// By a hash of the identity, so that a long one takes no memory.
    table: Arc<Table>,
    hasher: RandomState,
    next_number: AtomicU64,
}

impl SdkClients {
    /// Notes a sign of life, and returns the client if it is known.
    pub(crate) fn note_call(&self, identity: SdkIdentity<'_>) -> Option<Arc<SdkClient>> {
        let key = self.hasher.hash_one(identity);
        let client = self.table.lock().get(&key)?.upgrade()?;
        client.calls.fetch_add(1, Ordering::Relaxed);
        Some(client)
    }

    /// Notes a sign of life. The client is known for as long as the result is kept.
    pub(crate) fn open(&self, identity: SdkIdentity<'_>) -> Arc<SdkClient> {
        let key = self.hasher.hash_one(identity);
        let mut table = self.table.lock();
        if let Some(client) = table.get(&key).and_then(Weak::upgrade) {
            client.calls.fetch_add(1, Ordering::Relaxed);
            return client;
        }
        let client = Arc::new(SdkClient {
            number: self.next_number.fetch_add(1, Ordering::Relaxed),
            calls: AtomicU64::new(0),
            key,
            table: self.table.clone(),
        });
        table.insert(key, Arc::downgrade(&client));
        client
    }
}
