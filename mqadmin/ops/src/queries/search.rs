//! Searches queues for the newest messages that match a `Selection`. The search reads backwards in chunks and keeps
//! only the newest matches, so its memory use does not depend on the number of messages. It can be resumed from a
//! *cursor*, a text that lists where it stopped in each queue.

use std::collections::{BTreeMap, VecDeque};

use minimq_client::{Delivery, MessageQueue};

use super::selection::Selection;
use crate::connection::context::Context;
use crate::failure::Failure;

/// Messages in the first chunk of a queue. Chunks double up to `MAX_CHUNK`, so a short search reads little and a long
/// one needs few requests.
const FIRST_CHUNK: i64 = 32;
const MAX_CHUNK: i64 = 4096;
/// Maximum number of chunks whose matches are in memory at the same time.
const MAX_CONCURRENT_CHUNKS: usize = 16;
/// The end offset of a queue that has not been looked up yet, or whose broker has not answered.
const UNKNOWN_END: i64 = i64::MAX;

pub struct Search<'s> {
    /// The queues to search, which must be sorted.
    pub queues: &'s [MessageQueue],
    pub selection: &'s Selection,
    /// Maximum number of matches.
    pub max: usize,
    /// Maximum number of messages to examine.
    pub limit: i64,
    /// [`Found::resume`] of an earlier search, or empty.
    pub resume: &'s str,
}

/// Why a search has ended before the oldest message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stop {
    /// There are more matches.
    Max,
    /// The search has examined `limit` messages, or its caller has stopped it.
    Limit,
    /// Some queues could not be read.
    Error,
}

pub struct Found<T> {
    /// Newest first.
    pub matches: Vec<T>,
    pub searched: i64,
    /// The number of messages that remain to be searched.
    pub left: i64,
    pub stop: Option<Stop>,
    /// The cursor from which a later search continues without losing or repeating a match.
    pub resume: String,
    pub errors: Vec<String>,
}

/// The queue offsets `from..to` that are still to be searched. The search lowers `to`.
struct RemainingRange {
    from: i64,
    to: i64,
    /// The earliest store time of the queue's matches so far. Each match is sorted by this time instead of its own, so
    /// the queue's matches stay in offset order even if the broker's clock was set back.
    oldest_ms: i64,
    stop: Option<Stop>,
}

impl RemainingRange {
    fn len(&self) -> i64 {
        match self.to {
            UNKNOWN_END => 0,
            to => (to - self.from).max(0),
        }
    }
}

/// Formats a cursor, such as `broker-a:120.0.7,broker-b:9`: each broker has one offset per queue, in the order of queue
/// ids. The search continues below that offset. The word `end` stands for `UNKNOWN_END`.
fn format_cursor(queues: &[MessageQueue], ranges: &[RemainingRange]) -> String {
    let mut brokers: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    let pairs = queues.iter().zip(ranges);
    for (queue, range) in pairs.filter(|(_, range)| range.to > range.from) {
        let ends = brokers.entry(&queue.broker_name).or_default();
        // The position in the list is the queue id, so fill in 0 for finished queues.
        ends.resize(queue.queue_id as usize, "0".to_owned());
        ends.push(match range.to {
            UNKNOWN_END => "end".to_owned(),
            to => to.to_string(),
        });
    }
    let parts = brokers.iter();
    let parts = parts.map(|(broker, ends)| format!("{broker}:{}", ends.join(".")));
    parts.collect::<Vec<_>>().join(",")
}

fn parse_cursor(text: &str) -> Option<BTreeMap<&str, Vec<i64>>> {
    let parse_end = |text: &str| match text {
        "end" => Some(UNKNOWN_END),
        _ => text.parse().ok().filter(|end| *end >= 0),
    };
    let parts = text.split(',').filter(|part| !part.is_empty());
    parts
        .map(|part| {
            let (broker, ends) = part.rsplit_once(':')?;
            Some((
                broker,
                ends.split('.').map(parse_end).collect::<Option<_>>()?,
            ))
        })
        .collect()
}

impl Search<'_> {
    /// For each queue, the offsets within the selected period and below the cursor. A queue that cannot be read is
    /// marked as stopped, and its error goes to `failures`.
    async fn remaining_ranges(
        &self,
        cx: &Context,
        failures: &mut Vec<Failure>,
    ) -> Result<Vec<RemainingRange>, Failure> {
        let cursor = parse_cursor(self.resume).ok_or_else(|| {
            Failure::Usage(format!(
                "\"{}\" is not a place to resume at: give the one that the last search has shown",
                self.resume
            ))
        })?;
        let is_known = |name: &str| self.queues.iter().any(|queue| queue.broker_name == name);
        if let Some(broker) = cursor.keys().find(|name| !is_known(name)) {
            return Err(Failure::NotFound(format!(
                "the search cannot resume, because broker {broker} has no queue of the topic now: wait until it is \
                 back, or search anew"
            )));
        }
        // Without a cursor, each queue is searched from its end. A queue that a cursor omits is finished: it ends at 0.
        let end_of = |queue: &MessageQueue| match cursor.get(&*queue.broker_name) {
            None if cursor.is_empty() => UNKNOWN_END,
            None => 0,
            Some(ends) => ends.get(queue.queue_id as usize).copied().unwrap_or(0),
        };
        let offsets = cx
            .map_concurrently(self.queues, async |queue| match end_of(queue) {
                0 => Ok((0, 0)),
                _ => self.selection.offset_range(cx, queue).await,
            })
            .await;
        let ranges = self.queues.iter().zip(offsets).map(|(queue, offsets)| {
            let stop = offsets.is_err().then_some(Stop::Error);
            let offsets = offsets.map_err(|failure| failures.push(failure));
            let (from, to) = offsets.unwrap_or((0, UNKNOWN_END));
            RemainingRange {
                from,
                to: to.min(end_of(queue)),
                oldest_ms: i64::MAX,
                stop,
            }
        });
        Ok(ranges.collect())
    }

    /// The last `max + 1` matches in the offset range `chunk`, as (store time, queue offset, extracted value). The
    /// extra match shows that there are more than `max`.
    async fn read_chunk<T>(
        &self,
        cx: &Context,
        queue: &MessageQueue,
        chunk: (i64, i64),
        extract: impl Fn(Delivery) -> T,
    ) -> Result<VecDeque<(i64, i64, T)>, Failure> {
        let mut matches = VecDeque::new();
        let on_match = |message: Delivery| {
            if matches.len() > self.max {
                matches.pop_front();
            }
            matches.push_back((
                message.stored_ms(),
                message.queue_offset(),
                extract(message),
            ));
            let continues_scan = true;
            Ok(continues_scan)
        };
        self.selection.scan(cx, queue, chunk, on_match).await?;
        Ok(matches)
    }

    /// Converts each match with `extract`. After each round of chunks, calls `should_continue(examined, total)`, where
    /// `total` is the most messages that the search will examine. If that returns false, the search stops with
    /// `Stop::Limit`.
    pub async fn run<T>(
        &self,
        cx: &Context,
        extract: impl Fn(Delivery) -> T,
        mut should_continue: impl FnMut(i64, i64) -> bool,
    ) -> Result<Found<T>, Failure> {
        let mut failures = Vec::new();
        let mut ranges = self.remaining_ranges(cx, &mut failures).await?;
        let total: i64 = ranges.iter().map(RemainingRange::len).sum();
        // The matches so far, keyed by time, queue index and offset.
        let mut newest = BTreeMap::new();
        let (mut examined, mut chunk_size) = (0, FIRST_CHUNK);
        // Each round reads one more chunk of every unfinished queue.
        loop {
            let round = next_chunks(&ranges, chunk_size, self.limit - examined);
            for chunks in round.chunks(MAX_CONCURRENT_CHUNKS) {
                let answers = cx
                    .map_concurrently(chunks, |(index, chunk)| {
                        self.read_chunk(cx, &self.queues[*index], *chunk, &extract)
                    })
                    .await;
                for (&(index, (from, to)), answer) in chunks.iter().zip(answers) {
                    let range = &mut ranges[index];
                    match answer {
                        // Discard the chunk if its queue was stopped earlier in this round, when one of its matches was
                        // evicted (see below).
                        Ok(_) if range.stop.is_some() => {}
                        Ok(matches) => {
                            examined += to - from;
                            range.to = from;
                            for (stored_ms, offset, extracted) in matches.into_iter().rev() {
                                range.oldest_ms = range.oldest_ms.min(stored_ms);
                                newest.insert((range.oldest_ms, index, offset), extracted);
                            }
                        }
                        Err(failure) => {
                            range.stop = Some(Stop::Error);
                            failures.push(failure);
                        }
                    }
                    // Evict the oldest matches beyond `max`. The rest of an evicted match's queue is older still, so
                    // stop that queue. Set its end just above the match, so that a resumed search finds the match
                    // again.
                    while newest.len() > self.max
                        && let Some(((_, index, offset), _)) = newest.pop_first()
                    {
                        (ranges[index].to, ranges[index].stop) = (offset + 1, Some(Stop::Max));
                    }
                }
            }
            if round.is_empty() || !should_continue(examined, total.min(self.limit)) {
                break;
            }
            chunk_size = (chunk_size * 2).min(MAX_CHUNK);
        }
        if examined == 0 && !failures.is_empty() {
            return Err(failures.swap_remove(0));
        }
        let mut errors: Vec<String> = failures.iter().map(Failure::describe).collect();
        errors.dedup();
        // An unfinished queue whose `stop` is `None` was stopped by the limit or the caller.
        let unfinished = ranges.iter().filter(|range| range.to > range.from);
        let stops: Vec<Stop> = unfinished
            .map(|range| range.stop.unwrap_or(Stop::Limit))
            .collect();
        let left = ranges.iter().map(RemainingRange::len).sum();
        Ok(Found {
            matches: newest.into_values().rev().collect(),
            searched: total - left,
            left,
            stop: [Stop::Limit, Stop::Max, Stop::Error]
                .into_iter()
                .find(|stop| stops.contains(stop)),
            resume: format_cursor(self.queues, &ranges),
            errors,
        })
    }
}

/// The newest unread chunk of each unfinished queue, as `(queue index, (from, to))`. Together the chunks have at most
/// `allowed` messages.
fn next_chunks(ranges: &[RemainingRange], size: i64, mut allowed: i64) -> Vec<(usize, (i64, i64))> {
    let unfinished = || {
        let all = ranges.iter().enumerate();
        all.filter(|(_, range)| range.stop.is_none() && range.len() > 0)
    };
    let share_per_queue = allowed / unfinished().count().max(1) as i64;
    let size = size.min(share_per_queue).max(1);
    unfinished()
        .map_while(|(index, range)| {
            let size = size.min(range.len()).min(allowed);
            allowed -= size;
            (size > 0).then_some((index, (range.to - size, range.to)))
        })
        .collect()
}

/// The queues of a topic that can be read, sorted.
pub async fn readable_queues(cx: &Context, topic: &str) -> Result<Vec<MessageQueue>, Failure> {
    let mut queues = cx.admin.topic_route(topic).await?.readable.to_vec();
    if queues.is_empty() {
        return Err(Failure::NotFound(format!(
            "topic {topic} has no queue to read: `mqadmin topic describe {topic}` shows its queues and its permission"
        )));
    }
    queues.sort();
    Ok(queues)
}
