//! Passes the messages of a pull through a filter. Each filter processes one batch at a time, within a time limit.
//! Kept messages are slices of the broker's answer, byte for byte.
//!
//! Filters run on a limited number of threads. But handing a batch to another thread and back takes many times longer
//! than an ordinary filter needs for it. So a filter that has been quick runs directly on the connection's task, with
//! such a short time limit that other connections do not notice. If a batch exceeds this limit, the rest of it and
//! the next batches of this filter run on the threads.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use minimq_filter_engine::internal::Explained;
use minimq_filter_engine::{Instance, InstanceError};
use minimq_protocol::internal::sql::MismatchTally;
use minimq_protocol::message::{MessageView, split_records};
use minimq_protocol::properties::name::UNIQ_KEY;
use tokio::sync::Semaphore;

use crate::active_filter::ActiveFilter;
use crate::config::ErrorPolicy;
use crate::evaluator::EvaluationError;
use crate::statistics::Counts;

/// Time limits for a filter that runs on the connection's task.
const AT_ONCE: Times = Times {
    message: Some(Duration::from_millis(1)),
    batch: Duration::from_millis(2),
};

/// Time limits of a batch.
#[derive(Debug, Clone, Copy)]
struct Times {
    /// Processor time for a message. If it takes longer, it is left undecided. `None`: the engine's limit applies,
    /// and exceeding it is a failure.
    message: Option<Duration>,
    /// Time for all messages. The remaining ones are left undecided.
    batch: Duration,
}

/// How a batch ended.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// Every message is decided.
    All,
    /// The time was used up, or enough messages are kept. The messages from this queue offset on are undecided.
    Undecided(i64),
    /// The filter failed on the message at this queue offset and the policy is `fail`, or the filter does not start.
    Failed {
        /// Queue offset.
        offset: i64,
        /// Why.
        reason: String,
        /// Whether the filter has seen the message.
        has_started: bool,
    },
    /// From some place on, the broker's answer does not consist of records.
    Damaged {
        /// Queue offset after the last valid record, if there was one.
        behind: Option<i64>,
        /// What is wrong.
        reason: String,
    },
}

/// Result of a batch.
#[derive(Debug)]
pub(crate) struct Batch {
    /// The kept records. Adjacent records are one slice.
    pub(crate) kept: Vec<Bytes>,
    /// For each message before the end, `1` if it is kept and `0` if not.
    pub(crate) verdicts: String,
    /// Empty for a module.
    pub(crate) mismatches: MismatchTally,
    /// How it ended.
    pub(crate) end: End,
    /// Whether any message was decided.
    decided: bool,
}

/// Runs batches.
#[derive(Debug)]
pub(crate) struct BatchRunner {
    threads: Arc<Semaphore>,
    policy: ErrorPolicy,
    times: Times,
}

impl BatchRunner {
    /// Runs up to `threads` batches at the same time, each for up to `budget`.
    pub(crate) fn new(threads: usize, policy: ErrorPolicy, budget: Duration) -> Self {
        Self {
            threads: Arc::new(Semaphore::new(threads)),
            policy,
            times: Times {
                message: None,
                batch: budget,
            },
        }
    }

    /// Passes the records in `body` through a filter. Waits first for the filter, then for a thread, so that batches
    /// that wait for a slow filter do not occupy threads. The batch ends when it has kept `most` messages.
    pub(crate) async fn run(
        &self,
        filter: &Arc<ActiveFilter>,
        body: Bytes,
        most: u64,
    ) -> Result<Batch, String> {
        // The broker applies the policy of a deployed filter.
        let policy = filter
            .deployment
            .as_ref()
            .map_or(self.policy, |_| ErrorPolicy::Fail);
        let mut slot = filter.slot().clone().lock_owned().await;
        if filter.is_quick() {
            let batch = run(filter, &mut slot, (&body, most), policy, AT_ONCE);
            if batch.decided {
                return Ok(batch);
            }
        }
        // The semaphore is never closed.
        let permit = self.threads.clone().acquire_owned().await;
        let (filter, times) = (filter.clone(), self.times);
        let work = move || {
            let batch = run(&filter, &mut slot, (&body, most), policy, times);
            drop((slot, permit));
            batch
        };
        tokio::task::spawn_blocking(work)
            .await
            .map_err(|error| format!("the filter's run failed: {error}"))
    }
}

/// What a batch has collected so far.
struct Collected<'b> {
    body: &'b Bytes,
    kept: Vec<(usize, usize)>,
    /// How many more messages may be kept.
    room: u64,
    verdicts: String,
    counts: Counts,
    mismatches: MismatchTally,
}

impl Collected<'_> {
    fn keep(&mut self, begin: usize, end: usize) {
        self.verdicts.push('1');
        self.room -= 1;
        match self.kept.last_mut() {
            Some((_, last)) if *last == begin => *last = end,
            _ => self.kept.push((begin, end)),
        }
    }

    fn failed(&mut self, offset: i64, reason: &str) {
        self.counts.failed += 1;
        self.counts.failed_at_end += 1;
        self.counts.error = Some(format!("queue offset {offset}: {reason}"));
    }

    fn slices(&self) -> Vec<Bytes> {
        let within = |(begin, end): &(usize, usize)| *begin <= *end && *end <= self.body.len();
        self.kept
            .iter()
            .filter(|range| within(range))
            .map(|(begin, end)| self.body.slice(*begin..*end))
            .collect()
    }
}

fn run(
    filter: &ActiveFilter,
    slot: &mut Option<Instance>,
    (body, most): (&Bytes, u64),
    policy: ErrorPolicy,
    times: Times,
) -> Batch {
    let begin = Instant::now();
    let mut collected = Collected {
        body,
        kept: Vec::new(),
        room: most,
        verdicts: String::new(),
        counts: Counts::default(),
        mismatches: MismatchTally::default(),
    };
    let end = run_all(filter, slot, &mut collected, policy, times);
    filter.took(begin.elapsed());
    filter.kept(most - collected.room, collected.verdicts.len() as u64);
    // After a large body it may hold much memory.
    slot.take_if(|instance| instance.is_spent());
    let decided = collected.counts.received() > 0 || !matches!(end, End::Undecided(_));
    if decided && let Some(Ok(first)) = split_records(body.clone()).next() {
        let failed = if let End::Failed { offset, .. } = end {
            Some(offset)
        } else {
            None
        };
        filter.ended(first.queue_id(), failed);
    }
    let kept = collected.slices();
    filter.count(collected.counts);
    Batch {
        kept,
        verdicts: collected.verdicts,
        mismatches: collected.mismatches,
        end,
        decided,
    }
}

fn run_all(
    filter: &ActiveFilter,
    slot: &mut Option<Instance>,
    collected: &mut Collected<'_>,
    policy: ErrorPolicy,
    times: Times,
) -> End {
    let begin = Instant::now();
    let mut records = split_records(collected.body.clone());
    let mut at = 0;
    let mut behind = None;
    let mut next = records.next();
    while let Some(first) = &next {
        let offset = match first {
            Ok(view) => view.queue_offset(),
            Err(error) => {
                return End::Damaged {
                    behind,
                    reason: error.to_string(),
                };
            }
        };
        if collected.counts.received() > 0 && begin.elapsed() >= times.batch {
            return End::Undecided(offset);
        }
        let mut evaluator = match filter.evaluator(slot, times.message) {
            Ok(evaluator) => evaluator,
            Err(error) => return does_not_start(filter, collected, offset, &error),
        };
        // Processes messages until the instance must be replaced.
        let mut last = Instant::now();
        while let Some(Ok(view)) = &next {
            if collected.counts.received() > 0 && last.duration_since(begin) >= times.batch {
                return End::Undecided(view.queue_offset());
            }
            if collected.room == 0 {
                filter.was_in_time();
                return End::Undecided(view.queue_offset());
            }
            if times.message.is_some() && evaluator.may_overrun(view) {
                return End::Undecided(view.queue_offset());
            }
            let verdict = evaluator.keeps(view, &mut collected.mismatches);
            if times.message.is_some() && verdict.as_ref().is_err_and(EvaluationError::is_timeout) {
                return End::Undecided(view.queue_offset());
            }
            let now = Instant::now();
            collected
                .counts
                .nanos
                .push(now.duration_since(last).as_nanos() as u64);
            last = now;
            let end = at + view.size();
            if let Some(end) = decide(filter, collected, view, (at, end), verdict, policy) {
                return end;
            }
            behind = Some(view.queue_offset().saturating_add(1));
            at = end;
            next = records.next();
            if evaluator.is_spent() {
                break;
            }
        }
    }
    filter.was_in_time();
    End::All
}

/// Counts the decision about a message. Returns how the batch ends, if it ends here.
fn decide(
    filter: &ActiveFilter,
    collected: &mut Collected<'_>,
    view: &MessageView<Bytes>,
    (begin, end): (usize, usize),
    verdict: Result<bool, EvaluationError>,
    policy: ErrorPolicy,
) -> Option<End> {
    let failure = match verdict {
        Ok(keep) => {
            collected.counts.failed_at_end = 0;
            if keep {
                collected.counts.matched += 1;
                collected.keep(begin, end);
            } else {
                collected.counts.dropped += 1;
                collected.verdicts.push('0');
            }
            return None;
        }
        Err(failure) => failure,
    };
    let offset = view.queue_offset();
    let id = view
        .properties()
        .get(UNIQ_KEY)
        .map_or_else(|| view.message_id().to_string(), str::to_owned);
    let reason = format!(
        "{failure} (queue {}, message {})",
        view.queue_id(),
        id.escape_debug()
    );
    tracing::debug!(%reason, offset, topic = %filter.key.topic, group = %filter.key.group, "the filter failed");
    collected.failed(offset, &reason);
    let timed_out = failure.is_timeout();
    if timed_out {
        filter.timed_out(Instant::now(), offset, &reason);
    }
    match policy {
        ErrorPolicy::Fail => {
            return Some(End::Failed {
                offset,
                reason,
                has_started: true,
            });
        }
        ErrorPolicy::Pass => collected.keep(begin, end),
        ErrorPolicy::Drop => collected.verdicts.push('0'),
    }
    // A filter that has timed out gets no more messages now, whatever the policy, because others need the thread.
    timed_out.then(|| End::Undecided(offset.saturating_add(1)))
}

/// Without an instance no message can be decided, so the pull fails, whatever the policy.
fn does_not_start(
    filter: &ActiveFilter,
    collected: &mut Collected<'_>,
    offset: i64,
    refusal: &Explained<InstanceError>,
) -> End {
    let reason = format!("the filter does not start: {refusal}");
    if matches!(refusal.error, InstanceError::Start(_)) {
        filter.timed_out(Instant::now(), offset, &reason);
        collected.counts.error = Some(format!("queue offset {offset}: {reason}"));
    }
    End::Failed {
        offset,
        reason,
        has_started: false,
    }
}
