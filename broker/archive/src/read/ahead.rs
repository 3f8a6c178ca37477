//! Reads ahead of consumers. The distance grows while one goes from block to block, so a look at a single message costs little.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::Instant;

use super::{Located, Reader, Topic};
use crate::segment::{BLOCK_LENGTH, BlockInfo};

/// The longest distance, in bytes of records. At 30 ms a request, that allows 200 MB/s in one queue.
const FARTHEST: usize = 6 << 20;
/// The distance grows by this factor with each block.
const GROWTH: usize = 4;
/// So many blocks are read with one request, once the distance is that long.
const BLOCKS_PER_REQUEST: usize = 4;
/// Reading ahead looks at no more segments than this.
const MOST_SEGMENTS: usize = 16;
/// A consumer that has not read for this long gives up its share of the cache.
const IDLE: Duration = Duration::from_secs(10);
const MOST_STREAMS: usize = 1024;

/// Someone who reads a queue in order.
struct Stream {
    /// The length of its present block.
    block_length: usize,
    distance: usize,
    seen: Instant,
    /// Whether all blocks within the distance from its present one have been asked for.
    is_supplied: bool,
}

/// Streams by the hash of topic, queue and the offset after their present block.
#[derive(Default)]
pub(super) struct Streams(HashMap<u64, Stream>);

impl Streams {
    fn key(&self, topic: &str, queue_id: i32, offset: i64) -> u64 {
        self.0.hasher().hash_one((topic, queue_id, offset))
    }

    /// Their number, if their present blocks and those read ahead may soon push each other out of the cache.
    fn crowd(&self, cache_bytes: usize) -> Option<usize> {
        let bytes: usize = self
            .0
            .values()
            .map(|stream| stream.block_length.min(BLOCK_LENGTH))
            .sum();
        (bytes > cache_bytes / 2).then_some(self.0.len())
    }

    /// Notes a read of a block. Returns the stream's key and distance, if there is something to read ahead.
    fn note(&mut self, topic: &str, block: &BlockInfo, cache_bytes: usize) -> Option<(u64, usize)> {
        let now = Instant::now();
        let key = self.key(topic, block.queue_id, block.next);
        if let Some(stream) = self.0.get_mut(&key) {
            stream.seen = now;
            return (!stream.is_supplied).then_some((key, stream.distance));
        }
        let before = self.0.remove(&self.key(topic, block.queue_id, block.first));
        self.0.retain(|_, stream| now - stream.seen < IDLE);
        if self.0.len() >= MOST_STREAMS {
            return None;
        }
        // Blocks that are read ahead must not push each other out of the cache before their turn.
        let share = cache_bytes / 3 / (self.0.len() + 1);
        let wanted = before.map_or(0, |before| before.distance * GROWTH);
        let distance = wanted.clamp(BLOCK_LENGTH, FARTHEST).min(share);
        let stream = Stream {
            block_length: block.length as usize,
            distance,
            seen: now,
            is_supplied: false,
        };
        self.0.insert(key, stream);
        Some((key, distance))
    }
}

impl Reader {
    /// Begins to load what follows a block in its queue. Never waits.
    pub(super) fn read_ahead(&self, topic: Topic<'_>, present: &Located) {
        let block = &present.opened.index.blocks[present.block];
        let noted = self
            .streams
            .lock()
            .note(topic.name, block, self.loader.cache_bytes());
        let Some((key, distance)) = noted else {
            return;
        };
        if let Some(streams) = self.streams.lock().crowd(self.loader.cache_bytes()) {
            self.loader.spill_for(streams);
        }
        let rest = Topic {
            segments: &topic.segments[present.segment..],
            ..topic
        };
        if self.ask_for_following(rest, block, distance)
            && let Some(stream) = self.streams.lock().0.get_mut(&key)
        {
            stream.is_supplied = true;
        }
    }

    /// Returns whether it could ask for all blocks within the distance.
    fn ask_for_following(&self, topic: Topic<'_>, block: &BlockInfo, distance: usize) -> bool {
        let per_request = (distance / BLOCK_LENGTH).clamp(1, BLOCKS_PER_REQUEST);
        let most_segments = (1 + distance / BLOCK_LENGTH).min(MOST_SEGMENTS);
        let mut left = distance;
        let mut has_all_indexes = true;
        for segment in topic.segments.iter().take(most_segments) {
            if !self.loader.may_read_ahead() {
                return false;
            }
            let Some(Ok(opened)) = self.loader.open(topic.name, segment).now_or_never() else {
                // The indexes of short segments are loaded side by side.
                has_all_indexes = false;
                match left.checked_sub(segment.length as usize) {
                    Some(rest) => left = rest,
                    None => return false,
                }
                continue;
            };
            let numbers = opened.index.blocks_from(block.queue_id, block.next);
            for number in numbers.clone() {
                match left.checked_sub(opened.index.blocks[number].length as usize) {
                    Some(rest) => left = rest,
                    None => return has_all_indexes,
                }
                if !self.loader.may_read_ahead() {
                    return false;
                }
                // A block with a single long record fills a request alone.
                let following = opened.index.blocks[number..numbers.end]
                    .iter()
                    .take(per_request);
                let count = following
                    .take_while(|block| block.length as usize <= BLOCK_LENGTH)
                    .count();
                self.loader
                    .first_of_blocks(&opened, number..number + count.max(1));
            }
        }
        has_all_indexes
    }
}
