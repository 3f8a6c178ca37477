//! Searches queues for the newest messages of a selection. It reads backwards in pieces and keeps only the newest matches, so its
//! memory does not depend on the number of messages.

use std::collections::{BTreeMap, VecDeque};

use minimq_client::{Delivery, MessageQueue};

use super::selection::Selection;
use crate::connection::context::Context;
use crate::failure::Failure;

/// Messages in the first piece of a queue. Pieces double up to the largest size: a short search reads little, a long one asks seldom.
const FIRST_PIECE: i64 = 32;
const LARGEST_PIECE: i64 = 4096;
/// Most pieces whose matches are in memory at the same time.
const PIECES_AT_ONCE: usize = 16;
/// The end of a queue whose broker has not answered.
const UNKNOWN: i64 = i64::MAX;

pub(crate) struct Search<'s> {
    /// Sorted.
    pub(crate) queues: &'s [MessageQueue],
    pub(crate) selection: &'s Selection,
    /// Most matches.
    pub(crate) max: usize,
    /// Most messages that are examined.
    pub(crate) limit: i64,
    /// [`Found::resume`] of an earlier search, or empty.
    pub(crate) resume: &'s str,
}

/// Why a search has ended before the oldest message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stop {
    /// There are more matches.
    Max,
    Limit,
    /// Some queues could not be read.
    Error,
}

pub(crate) struct Found<T> {
    /// Newest first.
    pub(crate) matches: Vec<T>,
    pub(crate) searched: i64,
    /// Messages that a resumed search has before it.
    pub(crate) left: i64,
    pub(crate) stop: Option<Stop>,
    /// Where to go on, so that no match is lost or shown twice.
    pub(crate) resume: String,
    pub(crate) missing: Vec<String>,
}

/// What is still to be searched in a queue.
struct Rest {
    from: i64,
    to: i64,
    /// The time of the oldest match, by which a match ranks if the broker's clock was set back.
    oldest_ms: i64,
    stop: Option<Stop>,
}

impl Rest {
    fn len(&self) -> i64 {
        match self.to {
            UNKNOWN => 0,
            to => (to - self.from).max(0),
        }
    }
}

/// Writes `broker-a:120.0.7,broker-b:9`: for each queue, by id, the offset below which the search goes on.
fn write_resume(queues: &[MessageQueue], rests: &[Rest]) -> String {
    let mut brokers: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    let pairs = queues.iter().zip(rests);
    for (queue, rest) in pairs.filter(|(_, rest)| rest.to > rest.from) {
        let ends = brokers.entry(&queue.broker_name).or_default();
        ends.resize(queue.queue_id as usize, "0".to_owned());
        ends.push(match rest.to {
            UNKNOWN => "end".to_owned(),
            to => to.to_string(),
        });
    }
    let parts = brokers.iter();
    let parts = parts.map(|(broker, ends)| format!("{broker}:{}", ends.join(".")));
    parts.collect::<Vec<_>>().join(",")
}

fn read_resume(text: &str) -> Option<BTreeMap<&str, Vec<i64>>> {
    let end = |text: &str| match text {
        "end" => Some(UNKNOWN),
        _ => text.parse().ok().filter(|end| *end >= 0),
    };
    let parts = text.split(',').filter(|part| !part.is_empty());
    parts
        .map(|part| {
            let (broker, ends) = part.rsplit_once(':')?;
            Some((broker, ends.split('.').map(end).collect::<Option<_>>()?))
        })
        .collect()
}

impl Search<'_> {
    async fn rests(&self, cx: &Context, failures: &mut Vec<Failure>) -> Result<Vec<Rest>, Failure> {
        let resume = read_resume(self.resume).ok_or_else(|| {
            Failure::Usage(format!(
                "\"{}\" is not a place to resume at: give the one that the last search has shown",
                self.resume
            ))
        })?;
        let is_known = |name: &str| self.queues.iter().any(|queue| queue.broker_name == name);
        if let Some(broker) = resume.keys().find(|name| !is_known(name)) {
            return Err(Failure::NotFound(format!(
                "the search cannot resume, because broker {broker} has no queue of the topic now: wait until it is back, or search anew"
            )));
        }
        let end_of = |queue: &MessageQueue| match resume.get(&*queue.broker_name) {
            None if resume.is_empty() => UNKNOWN,
            None => 0,
            Some(ends) => ends.get(queue.queue_id as usize).copied().unwrap_or(0),
        };
        let offsets = cx
            .map_concurrently(self.queues, async |queue| match end_of(queue) {
                0 => Ok((0, 0)),
                _ => self.selection.offsets(cx, queue).await,
            })
            .await;
        let rests = self.queues.iter().zip(offsets).map(|(queue, offsets)| {
            let stop = offsets.is_err().then_some(Stop::Error);
            let offsets = offsets.map_err(|failure| failures.push(failure));
            let (from, to) = offsets.unwrap_or((0, UNKNOWN));
            Rest {
                from,
                to: to.min(end_of(queue)),
                oldest_ms: i64::MAX,
                stop,
            }
        });
        Ok(rests.collect())
    }

    /// The last matches of a piece, with time and offset. One more than wanted shows that there are more.
    async fn read<T>(
        &self,
        cx: &Context,
        queue: &MessageQueue,
        piece: (i64, i64),
        keep: impl Fn(Delivery) -> T,
    ) -> Result<VecDeque<(i64, i64, T)>, Failure> {
        let mut matches = VecDeque::new();
        let each = |message: Delivery| {
            if matches.len() > self.max {
                matches.pop_front();
            }
            matches.push_back((message.stored_ms(), message.queue_offset(), keep(message)));
            Ok(true)
        };
        self.selection.walk(cx, queue, piece, each).await?;
        Ok(matches)
    }

    /// `keep` takes what is needed of a match. `goes_on` is told how many messages are examined and how many will be at most; if it
    /// returns false, the search stops as at its limit.
    pub(crate) async fn run<T>(
        &self,
        cx: &Context,
        keep: impl Fn(Delivery) -> T,
        mut goes_on: impl FnMut(i64, i64) -> bool,
    ) -> Result<Found<T>, Failure> {
        let mut failures = Vec::new();
        let mut rests = self.rests(cx, &mut failures).await?;
        let total: i64 = rests.iter().map(Rest::len).sum();
        // By time, queue and offset.
        let mut newest = BTreeMap::new();
        let (mut examined, mut size) = (0, FIRST_PIECE);
        loop {
            let round = next_pieces(&rests, size, self.limit - examined);
            for pieces in round.chunks(PIECES_AT_ONCE) {
                let answers = cx
                    .map_concurrently(pieces, |(at, piece)| {
                        self.read(cx, &self.queues[*at], *piece, &keep)
                    })
                    .await;
                for (&(at, (from, to)), answer) in pieces.iter().zip(answers) {
                    let rest = &mut rests[at];
                    match answer {
                        // Newer matches of other queues have displaced one of this queue meanwhile.
                        Ok(_) if rest.stop.is_some() => {}
                        Ok(matches) => {
                            examined += to - from;
                            rest.to = from;
                            for (stored_ms, offset, kept) in matches.into_iter().rev() {
                                rest.oldest_ms = rest.oldest_ms.min(stored_ms);
                                newest.insert((rest.oldest_ms, at, offset), kept);
                            }
                        }
                        Err(failure) => {
                            rest.stop = Some(Stop::Error);
                            failures.push(failure);
                        }
                    }
                    while newest.len() > self.max
                        && let Some(((_, at, offset), _)) = newest.pop_first()
                    {
                        (rests[at].to, rests[at].stop) = (offset + 1, Some(Stop::Max));
                    }
                }
            }
            if round.is_empty() || !goes_on(examined, total.min(self.limit)) {
                break;
            }
            size = (size * 2).min(LARGEST_PIECE);
        }
        if examined == 0 && !failures.is_empty() {
            return Err(failures.swap_remove(0));
        }
        let mut missing: Vec<String> = failures.iter().map(Failure::describe).collect();
        missing.dedup();
        let unfinished = rests.iter().filter(|rest| rest.to > rest.from);
        let stops: Vec<Stop> = unfinished
            .map(|rest| rest.stop.unwrap_or(Stop::Limit))
            .collect();
        let left = rests.iter().map(Rest::len).sum();
        Ok(Found {
            matches: newest.into_values().rev().collect(),
            searched: total - left,
            left,
            stop: [Stop::Limit, Stop::Max, Stop::Error]
                .into_iter()
                .find(|stop| stops.contains(stop)),
            resume: write_resume(self.queues, &rests),
            missing,
        })
    }
}

/// The last piece of each queue that is still searched, with the queue's place in the list. The queues share `allowed` messages.
fn next_pieces(rests: &[Rest], size: i64, mut allowed: i64) -> Vec<(usize, (i64, i64))> {
    let open = || {
        let all = rests.iter().enumerate();
        all.filter(|(_, rest)| rest.stop.is_none() && rest.len() > 0)
    };
    let size = size.min(allowed / open().count().max(1) as i64).max(1);
    open()
        .map_while(|(at, rest)| {
            let size = size.min(rest.len()).min(allowed);
            allowed -= size;
            (size > 0).then_some((at, (rest.to - size, rest.to)))
        })
        .collect()
}

/// The queues of a topic that can be read, sorted.
pub(crate) async fn readable(cx: &Context, topic: &str) -> Result<Vec<MessageQueue>, Failure> {
    let mut queues = cx.admin.topic_route(topic).await?.readable.to_vec();
    if queues.is_empty() {
        return Err(Failure::NotFound(format!(
            "topic {topic} has no queue to read: `mqadmin topic describe {topic}` shows its queues and its permission"
        )));
    }
    queues.sort();
    Ok(queues)
}
