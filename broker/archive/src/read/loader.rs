//! Downloads and caches parts of segments.
//!
//! Each storage request runs as its own task, so it completes even if its reader has given up. A request is
//! *outstanding* while it is queued or running.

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
use super::thrashing::ThrashingDetector;
use crate::segment::keys::Page;
use crate::segment::{Block, Index, Segment};
use crate::storage::Storage;

const MAX_RUNNING: usize = 32;
/// Read-ahead stops at this many outstanding requests, so that the rest of `MAX_RUNNING` stays free for blocks that are
/// needed now.
const MAX_OUTSTANDING_FOR_READ_AHEAD: usize = 24;
/// Keeps a stalled segment from holding up the reads of other segments.
const MAX_RUNNING_PER_SEGMENT: usize = 24;
const PROMPT_OPEN_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_SUSPECT_SEGMENTS: usize = 4096;
const MAX_OUTSTANDING: usize = 4096;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const FAILURE_REPORT_PERIOD: Duration = Duration::from_secs(60);
const INDEX_CACHE_BYTES: usize = 8 << 20;
const PAGE_CACHE_BYTES: usize = 2 << 20;
/// The part number in the cache key of an index. A segment has only one index.
const INDEX_PART: usize = 0;

/// Statistics of a reader since its creation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReaderStats {
    /// Completed storage requests.
    pub requests: u64,
    /// Requests that failed or returned damaged bytes.
    pub failures: u64,
    /// Bytes returned by successful requests.
    pub read_bytes: u64,
    /// Current size of the caches.
    pub cached_bytes: u64,
}

/// The result of a request, with one inner result for each requested part.
type Loaded<T> = io::Result<Vec<io::Result<T>>>;

/// A segment whose index is loaded.
#[derive(Clone)]
pub(super) struct OpenSegment {
    id: u64,
    pub(super) index: Arc<Index>,
}

struct Failure {
    segment_id: u64,
    error: Arc<io::Error>,
    time: Instant,
}

pub(super) struct Loader {
    storage: Storage,
    runtime: Handle,
    /// Derives segment ids for cache keys. It is randomly keyed, so that nobody can craft a topic name that collides
    /// with another topic's blocks.
    id_hasher: RandomState,
    indexes: Arc<Cache<Index>>,
    pages: Arc<Cache<Page>>,
    blocks: Arc<Cache<Block>>,
    spill: Option<Arc<Spill>>,
    outstanding: Arc<Semaphore>,
    running: Semaphore,
    /// The semaphores for `MAX_RUNNING_PER_SEGMENT`, by segment id. One lives only while its segment has requests.
    running_by_segment: Mutex<HashMap<u64, Weak<Semaphore>>>,
    /// Segments whose index failed to load, or loaded too slowly, and that have had no successful request since.
    suspect_segments: Mutex<HashSet<u64>>,
    thrashing: Mutex<ThrashingDetector>,
    stats: Mutex<ReaderStats>,
    last_failure: Mutex<Option<Failure>>,
}

impl Loader {
    pub(super) fn new(storage: Storage, cache_bytes: usize, space: Option<SpillSpace>) -> Self {
        Self {
            storage,
            runtime: Handle::current(),
            id_hasher: RandomState::new(),
            indexes: Cache::new(INDEX_CACHE_BYTES, Index::memory_size),
            pages: Cache::new(PAGE_CACHE_BYTES, Page::memory_size),
            blocks: Cache::new(cache_bytes, Block::memory_size),
            spill: space.map(Spill::new),
            outstanding: Arc::new(Semaphore::new(MAX_OUTSTANDING)),
            running: Semaphore::new(MAX_RUNNING),
            running_by_segment: Mutex::default(),
            suspect_segments: Mutex::default(),
            thrashing: Mutex::default(),
            stats: Mutex::default(),
            last_failure: Mutex::default(),
        }
    }

    pub(super) fn stats(&self) -> ReaderStats {
        let cached = self.indexes.bytes() + self.pages.bytes() + self.blocks.bytes();
        ReaderStats {
            cached_bytes: cached as u64,
            ..*self.stats.lock()
        }
    }

    pub(super) fn recent_failure(&self) -> Option<String> {
        let failure = self.last_failure.lock();
        let recent = failure
            .as_ref()
            .filter(|failure| failure.time.elapsed() < FAILURE_REPORT_PERIOD);
        recent.map(|failure| failure.error.to_string())
    }

    pub(super) fn is_thrashing(&self) -> bool {
        self.thrashing.lock().was_detected_recently()
    }

    pub(super) fn cache_bytes(&self) -> usize {
        self.blocks.capacity
    }

    pub(super) fn activate_spill(&self, consumers: usize) {
        if let Some(spill) = &self.spill {
            if !spill.is_active() {
                self.thrashing.lock().forget_misses();
            }
            spill.activate(consumers, &self.runtime);
        }
    }

    fn spill_containing(&self, block: Key) -> Option<Arc<Spill>> {
        self.spill.clone().filter(|spill| spill.has(block))
    }

    pub(super) fn may_read_ahead(&self) -> bool {
        MAX_OUTSTANDING - self.outstanding.available_permits() < MAX_OUTSTANDING_FOR_READ_AHEAD
    }

    pub(super) async fn open(
        self: &Arc<Self>,
        topic: &str,
        segment: &Segment,
    ) -> io::Result<OpenSegment> {
        let id = self.id_hasher.hash_one((topic, segment));
        let (part, claim) = self.indexes.find_or_claim((id, INDEX_PART));
        if let Some(claim) = claim {
            let storage = self.storage.clone();
            let name = segment.name(topic);
            let segment = *segment;
            self.spawn_request(id, vec![claim], segment.index_length.into(), async move {
                Ok(vec![Index::read(&storage, &name, &segment).await])
            });
        }
        let index = part.wait().await?;
        Ok(OpenSegment { id, index })
    }

    /// As [`Self::open`], but returns `None` on an error or after `PROMPT_OPEN_TIMEOUT`. The segment is then marked as
    /// suspect, so that later calls return `None` without waiting.
    pub(super) async fn open_promptly(
        self: &Arc<Self>,
        topic: &str,
        segment: &Segment,
    ) -> Option<OpenSegment> {
        let id = self.id_hasher.hash_one((topic, segment));
        if let Some(index) = self
            .indexes
            .find((id, INDEX_PART))
            .and_then(Part::if_loaded)
        {
            return Some(OpenSegment { id, index });
        }
        if self.suspect_segments.lock().contains(&id) {
            return None;
        }
        // Spawn the timer on the loader's runtime, because the thread that polls this future may have no runtime, or
        // one that is shutting down.
        let delay = AbortOnDropHandle::new(
            self.runtime
                .spawn(async { sleep(PROMPT_OPEN_TIMEOUT).await }),
        );
        if let Either::Left((Ok(opened), _)) = select(pin!(self.open(topic, segment)), delay).await
        {
            return Some(opened);
        }
        let mut suspect_segments = self.suspect_segments.lock();
        if suspect_segments.len() >= MAX_SUSPECT_SEGMENTS {
            suspect_segments.clear();
        }
        suspect_segments.insert(id);
        None
    }

    pub(super) fn page(self: &Arc<Self>, opened: &OpenSegment, number: usize) -> Part<Page> {
        let (part, claim) = self.pages.find_or_claim((opened.id, number));
        if let Some(claim) = claim {
            let storage = self.storage.clone();
            let index = opened.index.clone();
            let range = index.pages[number].range();
            self.spawn_request(
                opened.id,
                vec![claim],
                range.end - range.start,
                async move {
                    let page = Page::parse(
                        &index.pages[number],
                        storage.read(&index.name, range).await?,
                    );
                    Ok(vec![page.map_err(|reason| {
                        storage.damage_error(&index.name, reason)
                    })])
                },
            );
        }
        part
    }

    pub(super) fn cached_block(&self, opened: &OpenSegment, number: usize) -> Option<Arc<Block>> {
        self.blocks.find((opened.id, number))?.if_loaded()
    }

    pub(super) fn block(self: &Arc<Self>, opened: &OpenSegment, number: usize) -> Part<Block> {
        self.block_with_prefetch(opened, number..number + 1)
    }

    /// As [`Self::block`], for a consumer at a queue offset. Also counts cache misses, and activates the spill file if
    /// the cache thrashes.
    pub(super) fn block_for_consumer(
        self: &Arc<Self>,
        opened: &OpenSegment,
        number: usize,
        offset: i64,
    ) -> Part<Block> {
        let key = (opened.id, number);
        self.blocks.find(key).unwrap_or_else(|| {
            if self.spill_containing(key).is_none() {
                self.thrashing.lock().record_miss(key, offset);
                // Ask for the largest spill file, because the number of consumers is unknown: read-ahead counts
                // consumers, but misses those that pull rarely.
                if self.is_thrashing() {
                    self.activate_spill(usize::MAX);
                }
            }
            self.block(opened, number)
        })
    }

    /// Returns the first block of `numbers`. If it must be downloaded, the same request also fetches the rest of
    /// `numbers`, up to the first block that is cached or loading.
    pub(super) fn block_with_prefetch(
        self: &Arc<Self>,
        opened: &OpenSegment,
        numbers: Range<usize>,
    ) -> Part<Block> {
        let first = numbers.start;
        let (part, claim) = self.blocks.find_or_claim((opened.id, first));
        let Some(claim) = claim else {
            return part;
        };
        if let Some(spill) = self.spill_containing((opened.id, first)) {
            let loader = self.clone();
            let opened = opened.clone();
            self.runtime.spawn(async move {
                let info = opened.index.blocks[first];
                let read = move || spill.get((opened.id, first), &info);
                match loader.storage.blocking(read).await {
                    Ok(Some(block)) => claim.complete(Ok(block)),
                    // The spilled copy was overwritten, or cannot be read.
                    _ => loader.download(&opened, first, vec![claim]),
                }
            });
            return part;
        }
        let mut claims = vec![claim];
        claims.extend(numbers.skip(1).map_while(|number| {
            let (_, claim) = self.blocks.find_or_claim((opened.id, number));
            claim
        }));
        self.download(opened, first, claims);
        part
    }

    /// Downloads consecutive blocks with one request, from number `first` on. `claims` has one claim for each block.
    fn download(self: &Arc<Self>, opened: &OpenSegment, first: usize, claims: Vec<Claim<Block>>) {
        let numbers = first..first + claims.len();
        let id = opened.id;
        let spill = self.spill.clone();
        let storage = self.storage.clone();
        let index = opened.index.clone();
        let range = index.blocks[first].position..index.blocks[numbers.end - 1].range().end;
        self.spawn_request(opened.id, claims, range.end - range.start, async move {
            let mut bytes = storage.read(&index.name, range).await?;
            if let Some(spill) = spill.filter(|spill| spill.is_active()) {
                let mut rest = bytes.clone();
                for number in numbers.clone() {
                    let compressed = rest.split_to(index.blocks[number].compressed_length as usize);
                    let spill = spill.clone();
                    storage
                        .blocking(move || spill.put((id, number), &compressed))
                        .await?;
                }
            }
            let storage_for_errors = storage.clone();
            let decompress = move || {
                let blocks = index.blocks[numbers].iter().map(|info| {
                    let compressed = bytes.split_to(info.compressed_length as usize);
                    Block::decompress(info, &compressed)
                        .map_err(|reason| storage_for_errors.damage_error(&index.name, &reason))
                });
                blocks.collect()
            };
            storage.compute(decompress).await
        });
    }

    fn spawn_request<T: Send + Sync + 'static>(
        self: &Arc<Self>,
        segment_id: u64,
        claims: Vec<Claim<T>>,
        length: u64,
        request: impl Future<Output = Loaded<T>> + Send + 'static,
    ) {
        let Ok(outstanding_permit) = self.outstanding.clone().try_acquire_owned() else {
            let text = format!(
                "{MAX_OUTSTANDING} reads already wait for {}: try again later",
                self.storage
            );
            return self.complete_claims(segment_id, claims, length, Err(io::Error::other(text)));
        };
        let loader = self.clone();
        self.runtime.spawn(async move {
            let segment_semaphore = loader.segment_semaphore(segment_id);
            let _segment_permit = segment_semaphore.acquire().await;
            let _permit = loader.running.acquire().await;
            let limit = loader.storage.time_limit(REQUEST_TIMEOUT);
            let loaded = timeout(limit, request).await.unwrap_or_else(|_| {
                let text = format!(
                    "{} has not answered in {limit:?}: check that the broker reaches it",
                    loader.storage
                );
                Err(io::Error::new(io::ErrorKind::TimedOut, text))
            });
            drop(outstanding_permit);
            loader.complete_claims(segment_id, claims, length, loaded);
        });
    }

    fn segment_semaphore(&self, segment_id: u64) -> Arc<Semaphore> {
        let mut by_segment = self.running_by_segment.lock();
        if let Some(semaphore) = by_segment.get(&segment_id).and_then(Weak::upgrade) {
            return semaphore;
        }
        by_segment.retain(|_, semaphore| semaphore.strong_count() > 0);
        let semaphore = Arc::new(Semaphore::new(MAX_RUNNING_PER_SEGMENT));
        by_segment.insert(segment_id, Arc::downgrade(&semaphore));
        semaphore
    }

    fn complete_claims<T>(
        &self,
        segment_id: u64,
        claims: Vec<Claim<T>>,
        length: u64,
        loaded: Loaded<T>,
    ) {
        let parts: Vec<_> = match loaded.map_err(Arc::new) {
            Ok(parts) => parts
                .into_iter()
                .map(|part| part.map_err(Arc::new))
                .collect(),
            Err(error) => claims.iter().map(|_| Err(error.clone())).collect(),
        };
        self.record_request(
            segment_id,
            length,
            parts.iter().find_map(|part| part.as_ref().err()),
        );
        for (claim, part) in claims.into_iter().zip(parts) {
            claim.complete(part);
        }
    }

    fn record_request(&self, segment_id: u64, length: u64, error: Option<&Arc<io::Error>>) {
        let mut stats = self.stats.lock();
        let mut failure = self.last_failure.lock();
        stats.requests += 1;
        if let Some(error) = error {
            stats.failures += 1;
            *failure = Some(Failure {
                segment_id,
                error: error.clone(),
                time: Instant::now(),
            });
            return;
        }
        stats.read_bytes += length;
        self.suspect_segments.lock().remove(&segment_id);
        // Clear the last failure if this success shows that its cause is gone:
        // - An error about damage is kept, since the damage may be in a block that this request did not read.
        // - An error about a missing or forbidden object is cleared only by a success in the same segment.
        // - Any other error is taken as an outage, which any success ends.
        failure.take_if(|failure| match failure.error.kind() {
            io::ErrorKind::InvalidData => false,
            io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied => {
                failure.segment_id == segment_id
            }
            _ => true,
        });
    }
}
