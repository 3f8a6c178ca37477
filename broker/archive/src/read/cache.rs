//! Parts of segments in memory. A part is loaded once, however many readers wait for it, and the least recently used goes first.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::Shared;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// A failure is the answer for this long, so that readers who try again at once do not flood the place.
const FAILURE_KEPT: Duration = Duration::from_millis(500);
/// What a part counts beside its own bytes: its slot, or the text of its failure.
const OVERHEAD: usize = 512;

/// The hash of topic and segment, and the number of the part.
pub(super) type Key = (u64, usize);

type Outcome<T> = Result<Arc<T>, Arc<io::Error>>;

/// A part that is loaded, or will be.
pub(super) enum Part<T> {
    Loaded(Outcome<T>),
    Loading(Shared<oneshot::Receiver<Outcome<T>>>),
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
    outcome: Outcome<T>,
    loaded: Instant,
    bytes: usize,
    /// Its key in `by_use`.
    used: u64,
}

struct State<T> {
    loading: HashMap<Key, Shared<oneshot::Receiver<Outcome<T>>>>,
    slots: HashMap<Key, Slot<T>>,
    by_use: BTreeMap<u64, Key>,
    uses: u64,
    bytes: usize,
}

impl<T> State<T> {
    fn find(&mut self, key: Key) -> Option<Part<T>> {
        let Some(slot) = self.slots.get_mut(&key) else {
            return self.loading.get(&key).cloned().map(Part::Loading);
        };
        if slot.outcome.is_err() && slot.loaded.elapsed() >= FAILURE_KEPT {
            self.remove(key);
            return None;
        }
        self.uses += 1;
        self.by_use.remove(&slot.used);
        self.by_use.insert(self.uses, key);
        slot.used = self.uses;
        Some(Part::Loaded(slot.outcome.clone()))
    }

    fn remove(&mut self, key: Key) {
        if let Some(slot) = self.slots.remove(&key) {
            self.by_use.remove(&slot.used);
            self.bytes -= slot.bytes;
        }
    }
}

pub(super) struct Cache<T> {
    state: Mutex<State<T>>,
    /// Only a single part may be larger.
    pub(super) capacity: usize,
    memory_of: fn(&T) -> usize,
}

impl<T> Cache<T> {
    pub(super) fn new(capacity: usize, memory_of: fn(&T) -> usize) -> Arc<Self> {
        let state = State {
            loading: HashMap::new(),
            slots: HashMap::new(),
            by_use: BTreeMap::new(),
            uses: 0,
            bytes: 0,
        };
        Arc::new(Self {
            state: Mutex::new(state),
            capacity,
            memory_of,
        })
    }

    pub(super) fn find(&self, key: Key) -> Option<Part<T>> {
        self.state.lock().find(key)
    }

    /// A part, and the duty to load it if nobody has begun to.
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

    fn insert(&self, key: Key, outcome: Outcome<T>) {
        let bytes = OVERHEAD + outcome.as_deref().map_or(0, self.memory_of);
        let mut state = self.state.lock();
        state.loading.remove(&key);
        while state.bytes + bytes > self.capacity
            && let Some((_, oldest)) = state.by_use.pop_first()
        {
            state.remove(oldest);
        }
        state.uses += 1;
        state.bytes += bytes;
        let slot = Slot {
            outcome,
            loaded: Instant::now(),
            bytes,
            used: state.uses,
        };
        state.by_use.insert(slot.used, key);
        state.slots.insert(key, slot);
    }
}

/// The duty to load a part. If it is dropped, those who wait get an error, and the next reader loads the part.
pub(super) struct Claim<T> {
    cache: Arc<Cache<T>>,
    key: Key,
    sender: Option<oneshot::Sender<Outcome<T>>>,
}

impl<T> Claim<T> {
    pub(super) fn settle(mut self, loaded: Result<T, Arc<io::Error>>) {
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
