//! The last phase of a receive: marks the selected messages as pending in one write, and builds the response.

use std::sync::LazyLock;

use bytes::Bytes;
use memchr::memmem::Finder;
use minimq_protocol::message::properties::PropertiesBuf;
use minimq_protocol::message::{MessageView, RecordFields};

use super::connection::{Consumer, NO_HOLDER};
use super::due::Due;
use super::exchange::{ReceiveRequest, ReceivedBatch};
use super::queue_ref::{PlannedSteps, QueueRef};
use super::worker_state::GroupWorker;
use crate::base::Refusal;
use crate::state::{Blame, InFlightQueue, PendingRun, Step};

/// Apache RocketMQ's clients read the receipt handle from this property. A forwarded message may carry a stale one.
const HANDLE_PROPERTY: &str = "POP_CK";
static HANDLE_FINDER: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(HANDLE_PROPERTY));

pub(super) struct SelectedMessage {
    pub(super) queue: QueueRef,
    pub(super) message: MessageView,
    /// The number of earlier, failed deliveries.
    pub(super) failures: u32,
    /// The hash of the message group, or 0 if the delivery is unordered.
    pub(super) group_hash: u32,
}

/// Queue state that the search for messages has seen, and that must be unchanged when its result is written.
pub(super) enum Precondition {
    Cursor {
        queue: QueueRef,
        cursor: i64,
    },
    Run {
        queue: QueueRef,
        start: i64,
        run: PendingRun,
    },
}

#[derive(Default)]
pub(super) struct Delivery {
    /// The messages to deliver. Their steps are created last, when the delivery time is known.
    pub(super) selected: Vec<SelectedMessage>,
    /// The steps for the messages that the search examined but did not select.
    pub(super) steps: PlannedSteps,
    pub(super) preconditions: Vec<Precondition>,
    /// How many messages become pending, and so count against the in-flight limit.
    pub(super) newly_pending: i64,
    /// The number of new messages left in the searched queues.
    pub(super) remaining: i64,
    pub(super) is_in_order: bool,
    /// The only selected message is delivered for a trial.
    pub(super) is_trial: bool,
    /// That of the selected messages.
    pub(super) blame: Blame,
}

impl GroupWorker {
    /// Returns `None` if acknowledgements, resets or other workers have changed the queues or used up the in-flight
    /// limit during the search.
    pub(super) fn deliver(
        &mut self,
        delivery: Delivery,
        request: &ReceiveRequest,
    ) -> Result<Option<ReceivedBatch>, Refusal> {
        let Delivery {
            selected,
            mut steps,
            preconditions,
            newly_pending,
            remaining,
            is_in_order,
            is_trial,
            blame,
        } = delivery;
        debug_assert!(!is_trial || selected.len() == 1);
        let mut batch = ReceivedBatch {
            records: Vec::with_capacity(selected.len()),
            positions: Vec::with_capacity(selected.len()),
            pop_ms: self.service.clock.now_ms(),
            remaining,
            is_in_order,
            is_trial_pending: blame == Blame::TrialPending,
            journal_end: 0,
        };
        let holder = if request.auto_renew {
            Consumer::of(request).holder_id()
        } else {
            NO_HOLDER
        };
        for SelectedMessage {
            queue,
            message,
            failures,
            group_hash,
        } in selected
        {
            let run = PendingRun {
                len: 1,
                attempts: failures.saturating_add(1),
                group_hash,
                holder,
                recipient: request.recipient,
                blame,
                delivered_ms: batch.pop_ms,
                due_ms: Due::At(batch.pop_ms + request.invisible_ms).to_stored(),
            };
            let (queue_id, offset) = (queue.to_wire(), message.queue_offset());
            steps.push(queue, Step::AddPending(offset, run));
            batch.positions.push((queue_id, offset));
            batch
                .records
                .push(as_delivered((&self.topic, queue_id), message, failures));
        }
        if steps.is_empty() {
            return Ok(Some(batch));
        }
        steps.sort_add_pending_first();
        // Rights may have been revoked while the search waited for a filter server.
        request.rights.require(self.needed_rights())?;
        let is_still_valid = || {
            let room = || {
                self.service
                    .remaining_capacity(&self.group, &self.service.config.get())
            };
            (newly_pending == 0 || newly_pending <= room())
                && preconditions
                    .iter()
                    .all(|precondition| self.precondition_holds(precondition))
        };
        let Some(end) = self.write(steps, is_still_valid)? else {
            return Ok(None);
        };
        batch.journal_end = end;
        if is_trial {
            self.record_trial(request, &batch);
        }
        self.record_stats(&batch);
        Ok(Some(batch))
    }

    fn precondition_holds(&self, precondition: &Precondition) -> bool {
        match *precondition {
            Precondition::Cursor { queue, cursor } => {
                self.with_queue(queue, InFlightQueue::cursor) == Some(cursor)
            }
            Precondition::Run { queue, start, run } => {
                self.with_queue(queue, |queue| queue.run_from(start)) == Some(Some(run))
            }
        }
    }

    fn record_stats(&mut self, batch: &ReceivedBatch) {
        let Some(&(queue_id, _)) = batch.positions.first() else {
            return;
        };
        let stats = &self.service.stats;
        let bytes = batch.records.iter().map(Bytes::len).sum();
        let latency_by_queue = false;
        stats.got(
            &self
                .stats_cache
                .items(stats, &self.group, &self.topic, queue_id, latency_by_queue),
            batch.records.len(),
            bytes,
        );
    }
}

/// The record as the consumer gets it: with this queue id and number of failures, and without a stale receipt handle.
fn as_delivered((topic, queue_id): (&str, i32), message: MessageView, failures: u32) -> Bytes {
    let reconsume_times = failures as i32;
    let stored = message.properties();
    let has_handle = HANDLE_FINDER.find(stored.as_bytes()).is_some();
    if reconsume_times == message.reconsume_times() && queue_id == message.queue_id() && !has_handle
    {
        return message.into_raw();
    }
    let mut properties = PropertiesBuf::new();
    properties.extend(stored, |name| name != HANDLE_PROPERTY);
    let record = RecordFields {
        topic,
        queue_id,
        reconsume_times,
        properties: if has_handle {
            properties.as_str().as_bytes()
        } else {
            stored.as_bytes()
        },
        ..message.fields()
    };
    record.encode().unwrap_or_else(|_| message.into_raw())
}
