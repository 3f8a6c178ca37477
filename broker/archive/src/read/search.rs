//! Searches a topic's archived messages by store time, by commit log offset and by key.

use std::collections::BTreeMap;
use std::io;
use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use futures_util::future::join_all;
use minimq_protocol::message::RecordRef;

use super::loader::OpenSegment;
use super::{Reader, Topic};
use crate::segment::Segment;
use crate::segment::keys::{hash_of_key, hash_of_log_offset, keys_of, page_of};

const MAX_CONCURRENT_REQUESTS: usize = 16;
/// Limits a search by key, in which each segment costs two requests.
const MAX_SEARCHED_SEGMENTS: usize = 1024;
/// The response to a search by key has room for this many bytes of records.
const MAX_RESULT_BYTES: usize = 16 << 20;

/// What a search by key asks for.
#[derive(Clone, Debug)]
pub struct KeyQuery<'a> {
    /// A message's unique id, or one of the space-separated words of its `KEYS` property.
    pub key: &'a str,
    /// The range of store times to search.
    pub times: RangeInclusive<i64>,
    /// The range of commit log offsets to search.
    pub log: Range<i64>,
    /// The most records to return.
    pub max: usize,
}

impl KeyQuery<'_> {
    fn overlaps(&self, times: RangeInclusive<i64>, log: RangeInclusive<i64>) -> bool {
        times.start() <= self.times.end()
            && times.end() >= self.times.start()
            && *log.start() < self.log.end
            && *log.end() >= self.log.start
    }
}

#[derive(Default)]
struct NewestMatches {
    /// By log offset.
    records: BTreeMap<i64, Bytes>,
    bytes: usize,
    /// Once there are enough records, only those after this log offset matter.
    cutoff_offset: Option<i64>,
}

impl NewestMatches {
    fn is_after_cutoff(&self, log_offset: i64) -> bool {
        self.cutoff_offset.is_none_or(|cutoff| log_offset > cutoff)
    }

    fn add(&mut self, log_offset: i64, record: &[u8], max: usize) {
        self.bytes += record.len();
        // Copy the record, so that it does not keep its block in memory.
        self.records
            .insert(log_offset, Bytes::copy_from_slice(record));
        while (self.records.len() > max || self.bytes > MAX_RESULT_BYTES)
            && let Some((oldest, record)) = self.records.pop_first()
        {
            self.bytes -= record.len();
            self.cutoff_offset = Some(oldest);
        }
        if self.records.len() == max {
            self.cutoff_offset = self.records.keys().next().copied();
        }
    }
}

impl Reader {
    /// The first offset of a queue whose record was stored at or after `time_ms`. Returns `None` if all archived
    /// records of the topic are older.
    pub async fn first_since(
        &self,
        topic: Topic<'_>,
        queue_id: i32,
        time_ms: i64,
    ) -> io::Result<Option<i64>> {
        // Search linearly: clocks can go back, so the segments are not sorted by time.
        let Some(segment) = topic
            .segments
            .iter()
            .find(|segment| segment.last_ms >= time_ms)
        else {
            return Ok(None);
        };
        let opened = self.loader.open(topic.name, segment).await?;
        let blocks = &opened.index.blocks;
        let mut block_numbers = opened.index.blocks_from(queue_id, 0);
        let Some(number) = block_numbers.find(|number| blocks[*number].last_ms >= time_ms) else {
            // All of this queue's records in the segment are older, so return the queue's first offset after the
            // segment.
            return Ok(Some(opened.index.end_of(queue_id)));
        };
        if blocks[number].first_ms >= time_ms {
            return Ok(Some(blocks[number].first_offset));
        }
        let block = self.loader.block(&opened, number).wait().await?;
        let first = block
            .entries_from(0)
            .iter()
            .find(|entry| entry.stored_ms >= time_ms);
        Ok(Some(
            first.map_or(blocks[number].end_offset, |entry| entry.offset),
        ))
    }

    /// The record that began at an offset of the log.
    pub async fn record_at(&self, topic: Topic<'_>, log_offset: i64) -> io::Result<Option<Bytes>> {
        let segment_index = topic
            .segments
            .partition_point(|segment| segment.to <= log_offset);
        let Some(segment) = topic
            .segments
            .get(segment_index)
            .filter(|segment| segment.from <= log_offset)
        else {
            return Ok(None);
        };
        let opened = self.loader.open(topic.name, segment).await?;
        let mut uncached = Vec::new();
        for (number, info) in opened.index.blocks.iter().enumerate() {
            if !(info.first_log_offset..=info.last_log_offset).contains(&log_offset) {
                continue;
            }
            // Try cached blocks first: a message that a consumer sends back for a retry has usually just been read.
            let Some(block) = self.loader.cached_block(&opened, number) else {
                uncached.push(number);
                continue;
            };
            if let Some(record) = block.record_at(log_offset) {
                return Ok(Some(record));
            }
        }
        // The log ranges of different queues' blocks overlap. The key table, which also indexes log offsets, tells
        // which block to download.
        for number in self
            .filter_by_key_table(&opened, uncached, hash_of_log_offset(log_offset))
            .await?
        {
            let block = self.loader.block(&opened, number).wait().await?;
            if let Some(record) = block.record_at(log_offset) {
                return Ok(Some(record));
            }
        }
        Ok(None)
    }

    /// Finds the newest `query.max` records with a key, and returns them in log order. Searches at most
    /// `MAX_SEARCHED_SEGMENTS` segments, and fails with `QuotaExceeded` if they have no match and older segments
    /// remain.
    pub async fn find_by_key(
        &self,
        topic: Topic<'_>,
        query: &KeyQuery<'_>,
    ) -> io::Result<Vec<Bytes>> {
        let segments: Vec<&Segment> = topic
            .segments
            .iter()
            .rev()
            .filter(|segment| {
                query.overlaps(
                    segment.first_ms..=segment.last_ms,
                    segment.from..=segment.to - 1,
                )
            })
            .take(MAX_SEARCHED_SEGMENTS + 1)
            .collect();
        let (searched, unsearched) = segments.split_at(segments.len().min(MAX_SEARCHED_SEGMENTS));
        let mut newest = NewestMatches::default();
        'search: for segments in searched.chunks(MAX_CONCURRENT_REQUESTS) {
            let lookups = join_all(
                segments
                    .iter()
                    .map(|segment| self.candidate_blocks(topic.name, segment, query)),
            );
            for candidates in lookups.await {
                let (opened, block_numbers) = candidates?;
                self.collect_matches(&opened, &block_numbers, query, &mut newest)
                    .await?;
                // The result is full, and the remaining segments are older.
                if newest.cutoff_offset.is_some() {
                    break 'search;
                }
            }
        }
        // With segments left unsearched, an empty result would wrongly say that the key does not exist.
        if let Some(next) = unsearched.first().filter(|_| newest.records.is_empty()) {
            let text = format!(
                "the key is not in the newest {MAX_SEARCHED_SEGMENTS} archived segments of this time range, and one \
                 query searches no more: ask again with the end time {}",
                next.last_ms
            );
            return Err(io::Error::new(io::ErrorKind::QuotaExceeded, text));
        }
        Ok(newest.records.into_values().collect())
    }

    /// The blocks of a segment that may have records for a query, the newest first.
    async fn candidate_blocks(
        &self,
        topic: &str,
        segment: &Segment,
        query: &KeyQuery<'_>,
    ) -> io::Result<(OpenSegment, Vec<usize>)> {
        let opened = self.loader.open(topic, segment).await?;
        let blocks = &opened.index.blocks;
        let mut block_numbers: Vec<_> = (0..blocks.len()).collect();
        block_numbers.retain(|number| {
            let block = &blocks[*number];
            query.overlaps(
                block.first_ms..=block.last_ms,
                block.first_log_offset..=block.last_log_offset,
            )
        });
        let mut block_numbers = self
            .filter_by_key_table(&opened, block_numbers, hash_of_key(query.key.as_bytes()))
            .await?;
        block_numbers.sort_by_key(|number| std::cmp::Reverse(blocks[*number].last_log_offset));
        Ok((opened, block_numbers))
    }

    /// Keeps the blocks that may contain `hash`, which includes any block whose keys are omitted from the table.
    async fn filter_by_key_table(
        &self,
        opened: &OpenSegment,
        mut block_numbers: Vec<usize>,
        hash: u32,
    ) -> io::Result<Vec<usize>> {
        if !block_numbers.is_empty() {
            let index = &opened.index;
            let page = self
                .loader
                .page(opened, page_of(hash, index.pages.len()))
                .wait()
                .await?;
            block_numbers.retain(|number| {
                index.blocks[*number].keys_omitted || page.contains(hash, *number)
            });
        }
        Ok(block_numbers)
    }

    async fn collect_matches(
        &self,
        opened: &OpenSegment,
        block_numbers: &[usize],
        query: &KeyQuery<'_>,
        newest: &mut NewestMatches,
    ) -> io::Result<()> {
        for block_numbers in block_numbers.chunks(MAX_CONCURRENT_REQUESTS) {
            let downloads: Vec<_> = block_numbers
                .iter()
                .filter(|number| {
                    newest.is_after_cutoff(opened.index.blocks[**number].last_log_offset)
                })
                .map(|number| self.loader.block(opened, *number))
                .collect();
            for download in downloads {
                let block = download.wait().await?;
                for entry in block.entries_from(0).iter().rev() {
                    let log_offset = entry.log_offset;
                    let is_in_range = newest.is_after_cutoff(log_offset)
                        && query.log.contains(&log_offset)
                        && query.times.contains(&entry.stored_ms);
                    let record = block.record(entry);
                    if is_in_range && has_key(&record, query.key) {
                        newest.add(log_offset, &record, query.max);
                    }
                }
            }
        }
        Ok(())
    }
}

fn has_key(record: &[u8], key: &str) -> bool {
    RecordRef::parse_slice(record)
        .is_ok_and(|record| keys_of(&record).any(|record_key| record_key == key.as_bytes()))
}
