//! Passes a batch of messages through a filter. Each message is *decided* (kept or dropped), or left *undecided* for a
//! later batch if a limit is reached. Each filter processes one batch at a time. Kept messages are unmodified slices of
//! the broker's answer.
//!
//! Filters normally run on the pool. But handing a batch to another thread and back takes many times longer than
//! running an ordinary filter. So a filter that has been fast runs inline, with a time limit so short that other
//! connections do not notice. A batch that reaches that limit ends early, and the filter's next batches run on the
//! pool.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use minimq_filter_engine::{Instance, InstanceError};
use minimq_protocol::message::properties::name::UNIQ_KEY;
use minimq_protocol::message::{MessageView, split_records};
use minimq_sql::MismatchCounter;
use tokio::sync::Semaphore;

use crate::active_filter::ActiveFilter;
use crate::config::ErrorPolicy;
use crate::evaluator::EvaluationError;
use crate::statistics::BatchCounts;

const INLINE_LIMITS: TimeLimits = TimeLimits {
    message: Some(Duration::from_millis(1)),
    batch: Duration::from_millis(2),
};

#[derive(Debug, Clone, Copy)]
struct TimeLimits {
    /// The CPU time limit for one message, set only when running inline. A message that takes longer is left undecided.
    /// With `None`, the engine's own limit applies, and exceeding it is a filter failure.
    message: Option<Duration>,
    /// The time limit for the whole batch. Remaining messages are left undecided.
    batch: Duration,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum BatchEnd {
    AllDecided,
    /// A time limit was reached, or enough messages are kept. The messages from this queue offset on are undecided.
    Undecided(i64),
    /// The filter could not be started, or it failed on the message at this queue offset and the error policy is
    /// `fail`.
    Failed {
        offset: i64,
        reason: String,
        /// False if the filter could not be started. The message is then not to blame.
        has_started: bool,
    },
    /// The broker's answer has bytes that are not a valid record.
    Damaged {
        /// Queue offset after the last valid record, if there was one.
        next_offset: Option<i64>,
        reason: String,
    },
}

#[derive(Debug)]
pub(crate) struct BatchResult {
    /// The kept records. Adjacent records are one slice.
    pub(crate) kept: Vec<Bytes>,
    /// One character for each decided message: `1` if it is kept and `0` if not.
    pub(crate) verdicts: String,
    /// Counts the values whose type did not fit a `WHERE` expression. Empty for a WebAssembly module.
    pub(crate) mismatches: MismatchCounter,
    pub(crate) end: BatchEnd,
    /// False if all messages are undecided. An inline batch is then repeated on the pool at once.
    has_outcome: bool,
}

#[derive(Debug)]
pub(crate) struct BatchRunner {
    threads: Arc<Semaphore>,
    policy: ErrorPolicy,
    limits: TimeLimits,
}

impl BatchRunner {
    /// Runs up to `threads` batches at the same time, each for up to `time_per_batch`.
    pub(crate) fn new(threads: usize, policy: ErrorPolicy, time_per_batch: Duration) -> Self {
        Self {
            threads: Arc::new(Semaphore::new(threads)),
            policy,
            limits: TimeLimits {
                message: None,
                batch: time_per_batch,
            },
        }
    }

    /// Passes the records in `body` through a filter, until `max_kept` are kept. Takes the filter's lock before a
    /// thread permit, so that batches queued behind a slow filter do not occupy threads.
    pub(crate) async fn run(
        &self,
        filter: &Arc<ActiveFilter>,
        body: Bytes,
        max_kept: u64,
    ) -> Result<BatchResult, String> {
        // For a deployed filter, the broker applies the error policy. So use `Fail`, which reports every failure to the
        // broker.
        let policy = filter
            .deployment
            .as_ref()
            .map_or(self.policy, |_| ErrorPolicy::Fail);
        let mut slot = filter.slot().clone().lock_owned().await;
        if filter.is_fast() {
            let batch = run_batch(filter, &mut slot, (&body, max_kept), policy, INLINE_LIMITS);
            if batch.has_outcome {
                return Ok(batch);
            }
        }
        // The semaphore is never closed.
        let permit = self.threads.clone().acquire_owned().await;
        let (filter, limits) = (filter.clone(), self.limits);
        let work = move || {
            let batch = run_batch(&filter, &mut slot, (&body, max_kept), policy, limits);
            drop((slot, permit));
            batch
        };
        tokio::task::spawn_blocking(work)
            .await
            .map_err(|error| format!("the filter's run failed: {error}"))
    }
}

struct BatchProgress<'b> {
    body: &'b Bytes,
    /// The byte ranges of the kept records in `body`.
    kept: Vec<(usize, usize)>,
    /// How many more messages may be kept.
    remaining: u64,
    verdicts: String,
    counts: BatchCounts,
    mismatches: MismatchCounter,
}

impl BatchProgress<'_> {
    fn keep(&mut self, begin: usize, end: usize) {
        self.verdicts.push('1');
        self.remaining -= 1;
        match self.kept.last_mut() {
            Some((_, last_end)) if *last_end == begin => *last_end = end,
            _ => self.kept.push((begin, end)),
        }
    }

    fn record_failure(&mut self, offset: i64, reason: &str) {
        self.counts.failed += 1;
        self.counts.trailing_failures += 1;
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

fn run_batch(
    filter: &ActiveFilter,
    slot: &mut Option<Instance>,
    (body, max_kept): (&Bytes, u64),
    policy: ErrorPolicy,
    limits: TimeLimits,
) -> BatchResult {
    let started_at = Instant::now();
    let mut progress = BatchProgress {
        body,
        kept: Vec::new(),
        remaining: max_kept,
        verdicts: String::new(),
        counts: BatchCounts::default(),
        mismatches: MismatchCounter::default(),
    };
    let end = evaluate_records(filter, slot, &mut progress, policy, limits);
    filter.record_duration(started_at.elapsed());
    filter.record_selectivity(
        max_kept - progress.remaining,
        progress.verdicts.len() as u64,
    );
    // Drop a spent instance now, because it may hold much memory after a large body.
    slot.take_if(|instance| instance.is_spent());
    let has_outcome = progress.counts.evaluated() > 0 || !matches!(end, BatchEnd::Undecided(_));
    if has_outcome && let Some(Ok(first)) = split_records(body.clone()).next() {
        let failed_offset = if let BatchEnd::Failed { offset, .. } = end {
            Some(offset)
        } else {
            None
        };
        filter.record_batch_end(first.queue_id(), failed_offset);
    }
    let kept = progress.slices();
    filter.record_counts(progress.counts);
    BatchResult {
        kept,
        verdicts: progress.verdicts,
        mismatches: progress.mismatches,
        end,
        has_outcome,
    }
}

/// The outer loop obtains an instance, and the inner loop uses it until it is spent.
fn evaluate_records(
    filter: &ActiveFilter,
    slot: &mut Option<Instance>,
    progress: &mut BatchProgress<'_>,
    policy: ErrorPolicy,
    limits: TimeLimits,
) -> BatchEnd {
    let started_at = Instant::now();
    let mut records = split_records(progress.body.clone());
    let is_inline = limits.message.is_some();
    let mut record_start = 0;
    let mut next_offset = None;
    let mut next = records.next();
    while let Some(first) = &next {
        let offset = match first {
            Ok(view) => view.queue_offset(),
            Err(error) => {
                return BatchEnd::Damaged {
                    next_offset,
                    reason: error.to_string(),
                };
            }
        };
        // The batch's time limit applies only after the first message, so that every batch makes progress.
        if progress.counts.evaluated() > 0 && started_at.elapsed() >= limits.batch {
            return BatchEnd::Undecided(offset);
        }
        let mut evaluator = match filter.evaluator(slot, limits.message) {
            Ok(evaluator) => evaluator,
            Err(error) => return handle_start_failure(filter, progress, offset, &error),
        };
        let mut message_start = Instant::now();
        while let Some(Ok(view)) = &next {
            if progress.counts.evaluated() > 0
                && message_start.duration_since(started_at) >= limits.batch
            {
                return BatchEnd::Undecided(view.queue_offset());
            }
            if progress.remaining == 0 {
                filter.reset_backoff();
                return BatchEnd::Undecided(view.queue_offset());
            }
            // When running inline, a slow message is not a failure, but is left for the pool.
            if is_inline && evaluator.may_be_too_slow_inline(view) {
                return BatchEnd::Undecided(view.queue_offset());
            }
            let verdict = evaluator.keeps(view, &mut progress.mismatches);
            if is_inline && verdict.as_ref().is_err_and(EvaluationError::is_timeout) {
                return BatchEnd::Undecided(view.queue_offset());
            }
            let now = Instant::now();
            progress
                .counts
                .nanos
                .push(now.duration_since(message_start).as_nanos() as u64);
            message_start = now;
            let record_end = record_start + view.size();
            if let Some(batch_end) = record_verdict(
                filter,
                progress,
                view,
                (record_start, record_end),
                verdict,
                policy,
            ) {
                return batch_end;
            }
            next_offset = Some(view.queue_offset().saturating_add(1));
            record_start = record_end;
            next = records.next();
            if evaluator.needs_new_instance() {
                break;
            }
        }
    }
    filter.reset_backoff();
    BatchEnd::AllDecided
}

/// Counts one message's verdict, and applies the error policy if the filter has failed. Returns `Some` if the batch
/// must end here.
fn record_verdict(
    filter: &ActiveFilter,
    progress: &mut BatchProgress<'_>,
    view: &MessageView<Bytes>,
    (begin, end): (usize, usize),
    verdict: Result<bool, EvaluationError>,
    policy: ErrorPolicy,
) -> Option<BatchEnd> {
    let failure = match verdict {
        Ok(keep) => {
            progress.counts.trailing_failures = 0;
            if keep {
                progress.counts.kept += 1;
                progress.keep(begin, end);
            } else {
                progress.counts.dropped += 1;
                progress.verdicts.push('0');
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
    progress.record_failure(offset, &reason);
    let timed_out = failure.is_timeout();
    if timed_out {
        filter.start_backoff(Instant::now(), offset, &reason);
    }
    match policy {
        ErrorPolicy::Fail => {
            return Some(BatchEnd::Failed {
                offset,
                reason,
                has_started: true,
            });
        }
        ErrorPolicy::Pass => progress.keep(begin, end),
        ErrorPolicy::Drop => progress.verdicts.push('0'),
    }
    // A filter that has timed out gets no more messages now, whatever the policy, because other filters need the
    // thread.
    timed_out.then(|| BatchEnd::Undecided(offset.saturating_add(1)))
}

/// An instance that does not start is a failure under every error policy, since no message can be decided.
fn handle_start_failure(
    filter: &ActiveFilter,
    progress: &mut BatchProgress<'_>,
    offset: i64,
    refusal: &InstanceError,
) -> BatchEnd {
    let reason = format!("the filter does not start: {refusal}");
    // Start the filter's backoff only if its own start failed, not if the server is at its instance limit.
    if matches!(refusal, InstanceError::Start(_)) {
        filter.start_backoff(Instant::now(), offset, &reason);
        progress.counts.error = Some(format!("queue offset {offset}: {reason}"));
    }
    BatchEnd::Failed {
        offset,
        reason,
        has_started: false,
    }
}
