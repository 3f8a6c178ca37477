//! Read-ahead for consumers that read the archive sequentially. The *distance*, the number of bytes to prefetch, grows
//! as a consumer moves from block to block, so reading a single message prefetches little.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::Instant;

use super::{BlockLocation, Reader, Topic};
use crate::segment::{BLOCK_LENGTH, BlockInfo};

/// Maximum read-ahead distance, in bytes of records. At 30 ms per request, this allows reading 200 MB/s in one queue.
const MAX_DISTANCE: usize = 6 << 20;
/// The distance grows by this factor with each block that a consumer enters.
const GROWTH_FACTOR: usize = 4;
const BLOCKS_PER_REQUEST: usize = 4;
const MAX_SEGMENTS_AHEAD: usize = 16;
/// A consumer that has not read for this long gives up its share of the cache.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_STREAMS: usize = 1024;

/// One consumer that reads a queue sequentially.
struct Stream {
    block_length: usize,
    distance: usize,
    last_read: Instant,
    /// Whether all blocks within `distance` of the current block have been requested.
    is_prefetched: bool,
}

/// Consumers are not identified, so a stream is found by its position: the key is a hash of the topic, the queue id and
/// the offset after the stream's current block.
#[derive(Default)]
pub(super) struct Streams(HashMap<u64, Stream>);

impl Streams {
    fn key(&self, topic: &str, queue_id: i32, offset: i64) -> u64 {
        self.0.hasher().hash_one((topic, queue_id, offset))
    }

    /// Returns the number of streams if their current blocks fill more than half of the cache, because current and
    /// prefetched blocks may then evict each other.
    fn count_if_cache_is_tight(&self, cache_bytes: usize) -> Option<usize> {
        let bytes: usize = self
            .0
            .values()
            .map(|stream| stream.block_length.min(BLOCK_LENGTH))
            .sum();
        (bytes > cache_bytes / 2).then_some(self.0.len())
    }

    /// Records that a consumer reads `block`. Returns its stream's key and distance, if there is something to prefetch.
    fn record_read(
        &mut self,
        topic: &str,
        block: &BlockInfo,
        cache_bytes: usize,
    ) -> Option<(u64, usize)> {
        let now = Instant::now();
        let key = self.key(topic, block.queue_id, block.end_offset);
        if let Some(stream) = self.0.get_mut(&key) {
            stream.last_read = now;
            return (!stream.is_prefetched).then_some((key, stream.distance));
        }
        // The consumer has entered a new block. If it reads sequentially, its stream is stored under the end of the
        // previous block, which is this block's first offset.
        let previous = self
            .0
            .remove(&self.key(topic, block.queue_id, block.first_offset));
        self.0
            .retain(|_, stream| now - stream.last_read < IDLE_TIMEOUT);
        if self.0.len() >= MAX_STREAMS {
            return None;
        }
        // Limit each stream's share, so that prefetched blocks are not evicted before they are read.
        let share = cache_bytes / 3 / (self.0.len() + 1);
        let grown_distance = previous.map_or(0, |previous| previous.distance * GROWTH_FACTOR);
        let distance = grown_distance.clamp(BLOCK_LENGTH, MAX_DISTANCE).min(share);
        let stream = Stream {
            block_length: block.length as usize,
            distance,
            last_read: now,
            is_prefetched: false,
        };
        self.0.insert(key, stream);
        Some((key, distance))
    }
}

impl Reader {
    /// Begins to load the blocks that follow `current` in its queue. Never waits.
    pub(super) fn read_ahead(&self, topic: Topic<'_>, current: &BlockLocation) {
        let block = &current.opened.index.blocks[current.block];
        let prefetch =
            self.streams
                .lock()
                .record_read(topic.name, block, self.loader.cache_bytes());
        let Some((key, distance)) = prefetch else {
            return;
        };
        if let Some(stream_count) = self
            .streams
            .lock()
            .count_if_cache_is_tight(self.loader.cache_bytes())
        {
            // With the spill file, an evicted block needs no second download.
            self.loader.activate_spill(stream_count);
        }
        let remaining_segments = Topic {
            segments: &topic.segments[current.segment..],
            ..topic
        };
        if self.prefetch_after(remaining_segments, block, distance)
            && let Some(stream) = self.streams.lock().0.get_mut(&key)
        {
            stream.is_prefetched = true;
        }
    }

    /// Starts loading the blocks within `distance` after `block`. Returns whether all of them could be requested.
    fn prefetch_after(&self, topic: Topic<'_>, block: &BlockInfo, distance: usize) -> bool {
        let blocks_per_request = (distance / BLOCK_LENGTH).clamp(1, BLOCKS_PER_REQUEST);
        let max_segments = (1 + distance / BLOCK_LENGTH).min(MAX_SEGMENTS_AHEAD);
        let mut remaining_bytes = distance;
        let mut has_all_indexes = true;
        for segment in topic.segments.iter().take(max_segments) {
            if !self.loader.may_read_ahead() {
                return false;
            }
            let Some(Ok(opened)) = self.loader.open(topic.name, segment).now_or_never() else {
                // This segment's index is not loaded yet; `open` has requested it. Count the whole segment against the
                // distance and continue, so that the indexes of several short segments load concurrently.
                has_all_indexes = false;
                match remaining_bytes.checked_sub(segment.length as usize) {
                    Some(rest) => remaining_bytes = rest,
                    None => return false,
                }
                continue;
            };
            let block_numbers = opened.index.blocks_from(block.queue_id, block.end_offset);
            for block_number in block_numbers.clone() {
                match remaining_bytes.checked_sub(opened.index.blocks[block_number].length as usize)
                {
                    Some(rest) => remaining_bytes = rest,
                    None => return has_all_indexes,
                }
                if !self.loader.may_read_ahead() {
                    return false;
                }
                // Fetch this block and the next few with one request. A block longer than `BLOCK_LENGTH` is fetched
                // alone. The next iterations ask for some of these blocks again, which the loader ignores.
                let following = opened.index.blocks[block_number..block_numbers.end]
                    .iter()
                    .take(blocks_per_request);
                let count = following
                    .take_while(|block| block.length as usize <= BLOCK_LENGTH)
                    .count();
                self.loader
                    .block_with_prefetch(&opened, block_number..block_number + count.max(1));
            }
        }
        has_all_indexes
    }
}
