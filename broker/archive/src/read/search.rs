//! Searches by time, by log offset and by key.

use std::collections::BTreeMap;
use std::io;
use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use futures_util::future::join_all;
use minimq_protocol::message::RecordRef;

use super::loader::Opened;
use super::{Reader, Topic};
use crate::segment::Segment;
use crate::segment::keys::{hash_of_key, hash_of_log_offset, keys_of, page_of};

/// A search by key has so many requests under way.
const SIDE_BY_SIDE: usize = 16;
/// A search by key looks at no more segments than this. Each costs two requests.
const MOST_SEARCHED: usize = 1024;
/// It ends when it has found so many bytes, which fill an answer.
const MOST_FOUND_BYTES: usize = 16 << 20;

/// What a search by key asks for.
#[derive(Clone, Debug)]
pub struct KeyQuery<'a> {
    /// A unique key, or one word of `KEYS`.
    pub key: &'a str,
    /// The store times of the records.
    pub times: RangeInclusive<i64>,
    /// Their log offsets.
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

/// The newest records that a search has found, by log offset.
#[derive(Default)]
struct Newest {
    records: BTreeMap<i64, Bytes>,
    bytes: usize,
    /// Once there are enough records, only those after this log offset matter.
    enough_after: Option<i64>,
}

impl Newest {
    fn wants(&self, log_offset: i64) -> bool {
        self.enough_after.is_none_or(|oldest| log_offset > oldest)
    }

    fn add(&mut self, log_offset: i64, record: &[u8], max: usize) {
        self.bytes += record.len();
        // A copy, so that the record does not keep its block in memory.
        self.records
            .insert(log_offset, Bytes::copy_from_slice(record));
        while (self.records.len() > max || self.bytes > MOST_FOUND_BYTES)
            && let Some((oldest, record)) = self.records.pop_first()
        {
            self.bytes -= record.len();
            self.enough_after = Some(oldest);
        }
        if self.records.len() == max {
            self.enough_after = self.records.keys().next().copied();
        }
    }
}

impl Reader {
    /// The offset at which a queue reaches a time: the records before it were stored earlier. `None`: so were all of the topic's.
    pub async fn first_since(
        &self,
        topic: Topic<'_>,
        queue_id: i32,
        time_ms: i64,
    ) -> io::Result<Option<i64>> {
        // Not a bisection, because clocks can go back.
        let Some(segment) = topic
            .segments
            .iter()
            .find(|segment| segment.last_ms >= time_ms)
        else {
            return Ok(None);
        };
        let opened = self.loader.open(topic.name, segment).await?;
        let blocks = &opened.index.blocks;
        let mut numbers = opened.index.blocks_from(queue_id, 0);
        let Some(number) = numbers.find(|number| blocks[*number].last_ms >= time_ms) else {
            return Ok(Some(opened.index.end_of(queue_id)));
        };
        if blocks[number].first_ms >= time_ms {
            return Ok(Some(blocks[number].first));
        }
        let block = self.loader.block(&opened, number).wait().await?;
        let first = block
            .entries_from(0)
            .iter()
            .find(|entry| entry.stored_ms >= time_ms);
        Ok(Some(
            first.map_or(blocks[number].next, |entry| entry.offset),
        ))
    }

    /// The record that began at an offset of the log.
    pub async fn record_at(&self, topic: Topic<'_>, at: i64) -> io::Result<Option<Bytes>> {
        let number = topic.segments.partition_point(|segment| segment.to <= at);
        let Some(segment) = topic
            .segments
            .get(number)
            .filter(|segment| segment.from <= at)
        else {
            return Ok(None);
        };
        let opened = self.loader.open(topic.name, segment).await?;
        let mut unread = Vec::new();
        for (number, info) in opened.index.blocks.iter().enumerate() {
            if !(info.first_at..=info.last_at).contains(&at) {
                continue;
            }
            // A message that is sent back has usually just been read.
            match self
                .loader
                .cached_block(&opened, number)
                .map(|block| block.record_at(at))
            {
                Some(Some(record)) => return Ok(Some(record)),
                Some(None) => {}
                None => unread.push(number),
            }
        }
        for number in self
            .with_hash(&opened, unread, hash_of_log_offset(at))
            .await?
        {
            let block = self.loader.block(&opened, number).wait().await?;
            if let Some(record) = block.record_at(at) {
                return Ok(Some(record));
            }
        }
        Ok(None)
    }

    /// The newest records with a key, the oldest first. If there are too many segments to search and the newest have no such record, the
    /// error has the kind `QuotaExceeded`.
    pub async fn with_key(&self, topic: Topic<'_>, query: &KeyQuery<'_>) -> io::Result<Vec<Bytes>> {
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
            .take(MOST_SEARCHED + 1)
            .collect();
        let (searched, unsearched) = segments.split_at(segments.len().min(MOST_SEARCHED));
        let mut newest = Newest::default();
        'search: for segments in searched.chunks(SIDE_BY_SIDE) {
            let lookups = join_all(
                segments
                    .iter()
                    .map(|segment| self.candidates(topic.name, segment, query)),
            );
            for candidates in lookups.await {
                let (opened, numbers) = candidates?;
                self.collect(&opened, &numbers, query, &mut newest).await?;
                if newest.enough_after.is_some() {
                    break 'search;
                }
            }
        }
        if let Some(next) = unsearched.first().filter(|_| newest.records.is_empty()) {
            let text = format!(
                "the key is not in the newest {MOST_SEARCHED} archived segments of this time range, and one query searches no more: ask \
                 again with the end time {}",
                next.last_ms
            );
            return Err(io::Error::new(io::ErrorKind::QuotaExceeded, text));
        }
        Ok(newest.records.into_values().collect())
    }

    /// The blocks of a segment that may have records for a query, the newest first.
    async fn candidates(
        &self,
        topic: &str,
        segment: &Segment,
        query: &KeyQuery<'_>,
    ) -> io::Result<(Opened, Vec<usize>)> {
        let opened = self.loader.open(topic, segment).await?;
        let blocks = &opened.index.blocks;
        let mut numbers: Vec<_> = (0..blocks.len()).collect();
        numbers.retain(|number| {
            let block = &blocks[*number];
            query.overlaps(
                block.first_ms..=block.last_ms,
                block.first_at..=block.last_at,
            )
        });
        let mut numbers = self
            .with_hash(&opened, numbers, hash_of_key(query.key.as_bytes()))
            .await?;
        numbers.sort_by_key(|number| std::cmp::Reverse(blocks[*number].last_at));
        Ok((opened, numbers))
    }

    /// Those of these blocks that the key table does not rule out.
    async fn with_hash(
        &self,
        opened: &Opened,
        mut numbers: Vec<usize>,
        hash: u32,
    ) -> io::Result<Vec<usize>> {
        if !numbers.is_empty() {
            let index = &opened.index;
            let page = self
                .loader
                .page(opened, page_of(hash, index.pages.len()))
                .wait()
                .await?;
            numbers.retain(|number| index.blocks[*number].is_unlisted || page.has(hash, *number));
        }
        Ok(numbers)
    }

    async fn collect(
        &self,
        opened: &Opened,
        numbers: &[usize],
        query: &KeyQuery<'_>,
        newest: &mut Newest,
    ) -> io::Result<()> {
        for numbers in numbers.chunks(SIDE_BY_SIDE) {
            let parts: Vec<_> = numbers
                .iter()
                .filter(|number| newest.wants(opened.index.blocks[**number].last_at))
                .map(|number| self.loader.block(opened, *number))
                .collect();
            for part in parts {
                let block = part.wait().await?;
                for entry in block.entries_from(0).iter().rev() {
                    let at = entry.log_offset;
                    let is_wanted = newest.wants(at)
                        && query.log.contains(&at)
                        && query.times.contains(&entry.stored_ms);
                    let record = block.record(entry);
                    if is_wanted && has_key(&record, query.key) {
                        newest.add(at, &record, query.max);
                    }
                }
            }
        }
        Ok(())
    }
}

fn has_key(record: &[u8], key: &str) -> bool {
    RecordRef::parse_slice(record)
        .is_ok_and(|record| keys_of(&record).any(|own| own == key.as_bytes()))
}
