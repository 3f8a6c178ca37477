//! A size-limited LRU cache for parts of segments. Concurrent readers of the same part share a single load.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::Shared;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// How long a failed load stays cached, so that readers that retry at once do not flood the storage.
const FAILURE_TTL: Duration = Duration::from_millis(500);
/// Bytes charged for each part on top of its own size, to cover its `Slot` and any error message.
const SLOT_OVERHEAD_BYTES: usize = 512;

/// A segment's id and the part's number within that segment. The id is a hash of topic and segment.
pub(super) type Key = (u64, usize);

type LoadResult<T> = Result<Arc<T>, Arc<io::Error>>;

pub(super) enum Part<T> {
    Loaded(LoadResult<T>),
    Loading(Shared<oneshot::Receiver<LoadResult<T>>>),
}

impl<T> Part<T> {
    pub(super) async fn wait(self) -> io::Result<Arc<T>> {
        let outcome = match self {
            Self::Loaded(outcome) => outcome,
            Self::Loading(loading) => loading
                .await
                .map_err(|_| io::Error::other("the read of the archive was cancelled"))?,
        };
        outcome.map_err(|error| io::Error::new(error.kind(), error))
    }

    pub(super) fn if_loaded(self) -> Option<Arc<T>> {
        match self {
            Self::Loaded(outcome) => outcome.ok(),
            Self::Loading(_) => None,
        }
    }
}

struct Slot<T> {
    outcome: LoadResult<T>,
    loaded_at: Instant,
    bytes: usize,
    /// The slot's key in `lru_order`.
    last_use: u64,
}

struct State<T> {
    loading: HashMap<Key, Shared<oneshot::Receiver<LoadResult<T>>>>,
    slots: HashMap<Key, Slot<T>>,
    lru_order: BTreeMap<u64, Key>,
    use_counter: u64,
    bytes: usize,
}

impl<T> State<T> {
    fn find(&mut self, key: Key) -> Option<Part<T>> {
        let Some(slot) = self.slots.get_mut(&key) else {
            return self.loading.get(&key).cloned().map(Part::Loading);
        };
        if slot.outcome.is_err() && slot.loaded_at.elapsed() >= FAILURE_TTL {
            self.remove(key);
            return None;
        }
        self.use_counter += 1;
        self.lru_order.remove(&slot.last_use);
        self.lru_order.insert(self.use_counter, key);
        slot.last_use = self.use_counter;
        Some(Part::Loaded(slot.outcome.clone()))
    }

    fn remove(&mut self, key: Key) {
        if let Some(slot) = self.slots.remove(&key) {
            self.lru_order.remove(&slot.last_use);
            self.bytes -= slot.bytes;
        }
    }
}

pub(super) struct Cache<T> {
    state: Mutex<State<T>>,
    /// Capacity in bytes. It is exceeded only if a single part is larger.
    pub(super) capacity: usize,
    size_of_part: fn(&T) -> usize,
}

impl<T> Cache<T> {
    pub(super) fn new(capacity: usize, size_of_part: fn(&T) -> usize) -> Arc<Self> {
        let state = State {
            loading: HashMap::new(),
            slots: HashMap::new(),
            lru_order: BTreeMap::new(),
            use_counter: 0,
            bytes: 0,
        };
        Arc::new(Self {
            state: Mutex::new(state),
            capacity,
            size_of_part,
        })
    }

    pub(super) fn find(&self, key: Key) -> Option<Part<T>> {
        self.state.lock().find(key)
    }

    /// Returns the part. If it is neither cached nor loading, also returns a `Claim`, and the caller must then load it.
    pub(super) fn find_or_claim(self: &Arc<Self>, key: Key) -> (Part<T>, Option<Claim<T>>) {
        let mut state = self.state.lock();
        if let Some(part) = state.find(key) {
            return (part, None);
        }
        let (sender, receiver) = oneshot::channel();
        let loading = receiver.shared();
        state.loading.insert(key, loading.clone());
        let claim = Claim {
            cache: self.clone(),
            key,
            sender: Some(sender),
        };
        (Part::Loading(loading), Some(claim))
    }

    pub(super) fn bytes(&self) -> usize {
        self.state.lock().bytes
    }

    fn insert(&self, key: Key, outcome: LoadResult<T>) {
        let bytes = SLOT_OVERHEAD_BYTES + outcome.as_deref().map_or(0, self.size_of_part);
        let mut state = self.state.lock();
        state.loading.remove(&key);
        while state.bytes + bytes > self.capacity
            && let Some((_, oldest)) = state.lru_order.pop_first()
        {
            state.remove(oldest);
        }
        state.use_counter += 1;
        state.bytes += bytes;
        let slot = Slot {
            outcome,
            loaded_at: Instant::now(),
            bytes,
            last_use: state.use_counter,
        };
        state.lru_order.insert(slot.last_use, key);
        state.slots.insert(key, slot);
    }
}

/// The obligation to load a part. If a claim is dropped uncompleted, the waiting readers get an error, and the next
/// reader loads the part.
pub(super) struct Claim<T> {
    cache: Arc<Cache<T>>,
    key: Key,
    sender: Option<oneshot::Sender<LoadResult<T>>>,
}

impl<T> Claim<T> {
    pub(super) fn complete(mut self, loaded: Result<T, Arc<io::Error>>) {
        let outcome = loaded.map(Arc::new);
        self.cache.insert(self.key, outcome.clone());
        if let Some(sender) = self.sender.take() {
            let _ = sender.send(outcome);
        }
    }
}

impl<T> Drop for Claim<T> {
    fn drop(&mut self) {
        if self.sender.is_some() {
            self.cache.state.lock().loading.remove(&self.key);
        }
    }
}
