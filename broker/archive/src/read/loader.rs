//! Loads parts of segments into the caches. Each request is a task, so it goes on when the reader that needed it has given up.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::ops::Range;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::{Either, select};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::cache::{Cache, Claim, Key, Part};
use super::spill::{Spill, SpillSpace};
use super::thrashing::Thrashing;
use crate::segment::keys::Page;
use crate::segment::{Block, Index, Segment};
use crate::storage::Storage;

/// So many requests run at once.
const MOST_RUNNING: usize = 32;
/// Reading ahead leaves the other turns to readers that wait.
const MOST_RUNNING_AHEAD: usize = 24;
/// A segment that stalls leaves the other turns to the other segments.
const MAX_RUNNING_PER_SEGMENT: usize = 24;
/// A search waits this long for an index that it may be able to do without.
const DETOUR_DELAY: Duration = Duration::from_secs(1);
const MAX_AVOIDED: usize = 4096;
/// So many requests may run or wait for their turn.
const MOST_BEGUN: usize = 4096;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// A failure is reported for this long.
const FAILURE_SHOWN: Duration = Duration::from_secs(60);
const INDEX_CACHE_BYTES: usize = 8 << 20;
const PAGE_CACHE_BYTES: usize = 2 << 20;

/// What a reader has done since it was made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Figures {
    /// Requests to the place that have ended.
    pub requests: u64,
    /// Those that failed, or brought damaged bytes.
    pub failures: u64,
    /// The bytes that the others brought.
    pub read_bytes: u64,
    /// What the caches hold now.
    pub cached_bytes: u64,
}

/// What a request has brought for each of its parts.
type Loaded<T> = io::Result<Vec<io::Result<T>>>;

/// A segment with its index.
#[derive(Clone)]
pub(super) struct Opened {
    id: u64,
    pub(super) index: Arc<Index>,
}

struct Failure {
    segment_id: u64,
    error: Arc<io::Error>,
    time: Instant,
}

pub(super) struct Loader {
    place: Storage,
    runtime: Handle,
    /// Has a random key, so that nobody can choose a topic's name to get another's blocks.
    ids: RandomState,
    indexes: Arc<Cache<Index>>,
    pages: Arc<Cache<Page>>,
    blocks: Arc<Cache<Block>>,
    spill: Option<Arc<Spill>>,
    begun: Arc<Semaphore>,
    running: Semaphore,
    /// The turns of each segment that has requests.
    running_by_segment: Mutex<HashMap<u64, Weak<Semaphore>>>,
    /// The segments whose index has failed or stalled, and has not been read since.
    avoided: Mutex<HashSet<u64>>,
    thrashing: Mutex<Thrashing>,
    figures: Mutex<Figures>,
    failure: Mutex<Option<Failure>>,
}

impl Loader {
    pub(super) fn new(place: Storage, cache_bytes: usize, space: Option<SpillSpace>) -> Self {
        Self {
            place,
            runtime: Handle::current(),
            ids: RandomState::new(),
            indexes: Cache::new(INDEX_CACHE_BYTES, Index::memory),
            pages: Cache::new(PAGE_CACHE_BYTES, Page::memory),
            blocks: Cache::new(cache_bytes, Block::memory),
            spill: space.map(Spill::new),
            begun: Arc::new(Semaphore::new(MOST_BEGUN)),
            running: Semaphore::new(MOST_RUNNING),
            running_by_segment: Mutex::default(),
            avoided: Mutex::default(),
            thrashing: Mutex::default(),
            figures: Mutex::default(),
            failure: Mutex::default(),
        }
    }

    pub(super) fn figures(&self) -> Figures {
        let cached = self.indexes.bytes() + self.pages.bytes() + self.blocks.bytes();
        Figures {
            cached_bytes: cached as u64,
            ..*self.figures.lock()
        }
    }

    pub(super) fn failure(&self) -> Option<String> {
        let failure = self.failure.lock();
        let recent = failure
            .as_ref()
            .filter(|failure| failure.time.elapsed() < FAILURE_SHOWN);
        recent.map(|failure| failure.error.to_string())
    }

    pub(super) fn is_thrashing(&self) -> bool {
        self.thrashing.lock().is_recent()
    }

    pub(super) fn cache_bytes(&self) -> usize {
        self.blocks.capacity
    }

    pub(super) fn spill_for(&self, streams: usize) {
        if let Some(spill) = &self.spill {
            if !spill.is_active() {
                self.thrashing.lock().forget_misses();
            }
            spill.activate(streams, &self.runtime);
        }
    }

    fn spill_with(&self, block: Key) -> Option<Arc<Spill>> {
        self.spill.clone().filter(|spill| spill.has(block))
    }

    pub(super) fn may_read_ahead(&self) -> bool {
        MOST_BEGUN - self.begun.available_permits() < MOST_RUNNING_AHEAD
    }

    pub(super) async fn open(
        self: &Arc<Self>,
        topic: &str,
        segment: &Segment,
    ) -> io::Result<Opened> {
        let id = self.ids.hash_one((topic, segment));
        let (part, claim) = self.indexes.find_or_claim((id, 0));
        if let Some(claim) = claim {
            let place = self.place.clone();
            let name = segment.name(topic);
            let segment = *segment;
            self.load(id, vec![claim], segment.index_length.into(), async move {
                Ok(vec![Index::read(&place, &name, &segment).await])
            });
        }
        let index = part.wait().await?;
        Ok(Opened { id, index })
    }

    /// As [`Self::open`], but gives up soon, and at once if it has given up on this segment before.
    pub(super) async fn open_promptly(
        self: &Arc<Self>,
        topic: &str,
        segment: &Segment,
    ) -> Option<Opened> {
        let id = self.ids.hash_one((topic, segment));
        if let Some(index) = self.indexes.find((id, 0)).and_then(Part::if_loaded) {
            return Some(Opened { id, index });
        }
        if self.avoided.lock().contains(&id) {
            return None;
        }
        // The timer is a task, because the thread that polls may have no runtime, or one that is shutting down.
        let delay = AbortOnDropHandle::new(self.runtime.spawn(async { sleep(DETOUR_DELAY).await }));
        if let Either::Left((Ok(opened), _)) = select(pin!(self.open(topic, segment)), delay).await
        {
            return Some(opened);
        }
        let mut avoided = self.avoided.lock();
        if avoided.len() >= MAX_AVOIDED {
            avoided.clear();
        }
        avoided.insert(id);
        None
    }

    pub(super) fn page(self: &Arc<Self>, opened: &Opened, number: usize) -> Part<Page> {
        let (part, claim) = self.pages.find_or_claim((opened.id, number));
        if let Some(claim) = claim {
            let place = self.place.clone();
            let index = opened.index.clone();
            let range = index.pages[number].range();
            self.load(
                opened.id,
                vec![claim],
                range.end - range.start,
                async move {
                    let page =
                        Page::parse(&index.pages[number], place.read(&index.name, range).await?);
                    Ok(vec![
                        page.map_err(|how| place.corruption_error(&index.name, how)),
                    ])
                },
            );
        }
        part
    }

    pub(super) fn cached_block(&self, opened: &Opened, number: usize) -> Option<Arc<Block>> {
        self.blocks.find((opened.id, number))?.if_loaded()
    }

    pub(super) fn block(self: &Arc<Self>, opened: &Opened, number: usize) -> Part<Block> {
        self.first_of_blocks(opened, number..number + 1)
    }

    /// As [`Self::block`], for a consumer at a queue offset.
    pub(super) fn consumed_block(
        self: &Arc<Self>,
        opened: &Opened,
        number: usize,
        offset: i64,
    ) -> Part<Block> {
        let key = (opened.id, number);
        self.blocks.find(key).unwrap_or_else(|| {
            if self.spill_with(key).is_none() {
                self.thrashing.lock().record_miss(key, offset);
                // Consumers that pull rarely are not counted as streams.
                if self.is_thrashing() {
                    self.spill_for(usize::MAX);
                }
            }
            self.block(opened, number)
        })
    }

    /// If the first of these blocks must be loaded, the same request loads the missing ones that follow it.
    pub(super) fn first_of_blocks(
        self: &Arc<Self>,
        opened: &Opened,
        numbers: Range<usize>,
    ) -> Part<Block> {
        let first = numbers.start;
        let (part, claim) = self.blocks.find_or_claim((opened.id, first));
        let Some(claim) = claim else {
            return part;
        };
        if let Some(spill) = self.spill_with((opened.id, first)) {
            let loader = self.clone();
            let opened = opened.clone();
            self.runtime.spawn(async move {
                let info = opened.index.blocks[first];
                let read = move || spill.get((opened.id, first), &info);
                match loader.place.blocking(read).await {
                    Ok(Some(block)) => claim.settle(Ok(block)),
                    _ => loader.download(&opened, first, vec![claim]),
                }
            });
            return part;
        }
        let mut claims = vec![claim];
        claims.extend(
            numbers
                .skip(1)
                .map_while(|number| self.blocks.find_or_claim((opened.id, number)).1),
        );
        self.download(opened, first, claims);
        part
    }

    /// Gets the claimed blocks, which follow each other, with one request.
    fn download(self: &Arc<Self>, opened: &Opened, first: usize, claims: Vec<Claim<Block>>) {
        let numbers = first..first + claims.len();
        let id = opened.id;
        let spill = self.spill.clone();
        let place = self.place.clone();
        let index = opened.index.clone();
        let range = index.blocks[first].position..index.blocks[numbers.end - 1].range().end;
        self.load(opened.id, claims, range.end - range.start, async move {
            let mut bytes = place.read(&index.name, range).await?;
            if let Some(spill) = spill.filter(|spill| spill.is_active()) {
                let mut rest = bytes.clone();
                for number in numbers.clone() {
                    let packed = rest.split_to(index.blocks[number].packed_length as usize);
                    let spill = spill.clone();
                    place
                        .blocking(move || spill.put((id, number), &packed))
                        .await?;
                }
            }
            let named = place.clone();
            let unpack = move || {
                let blocks = index.blocks[numbers].iter().map(|info| {
                    let packed = bytes.split_to(info.packed_length as usize);
                    Block::unpack(info, &packed)
                        .map_err(|how| named.corruption_error(&index.name, &how))
                });
                blocks.collect()
            };
            place.compute(unpack).await
        });
    }

    /// Runs a request for `length` bytes in its turn, and settles the claims with what it brings.
    fn load<T: Send + Sync + 'static>(
        self: &Arc<Self>,
        segment_id: u64,
        claims: Vec<Claim<T>>,
        length: u64,
        request: impl Future<Output = Loaded<T>> + Send + 'static,
    ) {
        let Ok(begun) = self.begun.clone().try_acquire_owned() else {
            let text = format!(
                "{MOST_BEGUN} reads already wait for {}: try again later",
                self.place
            );
            return self.settle(segment_id, claims, length, Err(io::Error::other(text)));
        };
        let loader = self.clone();
        self.runtime.spawn(async move {
            let of_segment = loader.turns_of(segment_id);
            let _segment_turn = of_segment.acquire().await;
            let _turn = loader.running.acquire().await;
            let limit = loader.place.time_limit(REQUEST_TIMEOUT);
            let loaded = timeout(limit, request).await.unwrap_or_else(|_| {
                let text = format!(
                    "{} has not answered in {limit:?}: check that the broker reaches it",
                    loader.place
                );
                Err(io::Error::new(io::ErrorKind::TimedOut, text))
            });
            drop(begun);
            loader.settle(segment_id, claims, length, loaded);
        });
    }

    fn turns_of(&self, segment_id: u64) -> Arc<Semaphore> {
        let mut by_segment = self.running_by_segment.lock();
        if let Some(turns) = by_segment.get(&segment_id).and_then(Weak::upgrade) {
            return turns;
        }
        by_segment.retain(|_, turns| turns.strong_count() > 0);
        let turns = Arc::new(Semaphore::new(MAX_RUNNING_PER_SEGMENT));
        by_segment.insert(segment_id, Arc::downgrade(&turns));
        turns
    }

    fn settle<T>(&self, segment_id: u64, claims: Vec<Claim<T>>, length: u64, loaded: Loaded<T>) {
        let parts: Vec<_> = match loaded.map_err(Arc::new) {
            Ok(parts) => parts
                .into_iter()
                .map(|part| part.map_err(Arc::new))
                .collect(),
            Err(error) => claims.iter().map(|_| Err(error.clone())).collect(),
        };
        self.count(
            segment_id,
            length,
            parts.iter().find_map(|part| part.as_ref().err()),
        );
        for (claim, part) in claims.into_iter().zip(parts) {
            claim.settle(part);
        }
    }

    fn count(&self, segment_id: u64, length: u64, error: Option<&Arc<io::Error>>) {
        let mut figures = self.figures.lock();
        let mut failure = self.failure.lock();
        figures.requests += 1;
        if let Some(error) = error {
            figures.failures += 1;
            *failure = Some(Failure {
                segment_id,
                error: error.clone(),
                time: Instant::now(),
            });
            return;
        }
        figures.read_bytes += length;
        self.avoided.lock().remove(&segment_id);
        // A success ends an outage, but says nothing about another object or block.
        failure.take_if(|failure| match failure.error.kind() {
            io::ErrorKind::InvalidData => false,
            io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied => {
                failure.segment_id == segment_id
            }
            _ => true,
        });
    }
}
