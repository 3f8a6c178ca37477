//! The data structures of `Producer::send_batched`. The module `batcher` describes their use.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::task::Waker;

use bytes::BytesMut;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

use super::batching::Batching;
use super::receipt::SendReceipt;
use super::unique_key::UniqueKey;
use crate::error::Result;
use crate::message::Message;

pub(super) const MAX_POOLED_BUFFERS: usize = 64;

pub(super) struct Batcher {
    pub(super) batching: Batching,
    pub(super) open: Mutex<OpenBatches>,
    /// Limits the number of messages in batches that are not sent yet.
    pub(super) capacity: Semaphore,
    /// Wakes `send_due_batches` when a batch is opened.
    pub(super) opened: Notify,
    pub(super) buffer_pool: Mutex<Vec<BytesMut>>,
}

#[derive(Default)]
pub(super) struct OpenBatches {
    pub(super) topics: HashMap<String, TopicBatches>,
    /// Whether the task `send_due_batches` is running, or will wake when the first batch is due. If not, a new batch
    /// must wake it.
    pub(super) is_timer_armed: bool,
    pub(super) closed: bool,
}

pub(super) struct TopicBatches {
    /// Includes the client's namespace.
    pub(super) name: String,
    /// The open batches, indexed by `Message::waits_for_store` (0 for false, 1 for true).
    pub(super) batches: [Option<Batch>; 2],
    /// The number of messages in the previous batch, indexed like `batches`. It sizes the next batch's allocations.
    pub(super) last_counts: [usize; 2],
}

pub(super) struct Batch {
    pub(super) due: Instant,
    /// The first message, as long as it is the only one. A single message is not sent as a batch.
    pub(super) only_message: Option<(Message, UniqueKey)>,
    pub(super) records: BytesMut,
    /// The messages' unique ids, joined by `,`.
    pub(super) keys: String,
    pub(super) count: usize,
    /// The total size of the messages' records, even of one too large to be put into `records`.
    pub(super) bytes: usize,
    pub(super) outcome: Arc<BatchOutcome>,
}

/// Any closed batch, full or not.
pub(super) struct FullBatch {
    pub(super) topic: String,
    pub(super) waits_for_store: bool,
    pub(super) batch: Batch,
}

pub(super) struct BatchOutcome {
    pub(super) result: OnceLock<Result<BatchReceipt>>,
    /// Indexed by the message's position in the batch.
    pub(super) wakers: Mutex<Vec<Option<Waker>>>,
}

/// The receipt of a whole batch, from which each message's own receipt is derived. Its ids are comma-separated lists,
/// with one part for each message.
pub(super) struct BatchReceipt {
    combined: SendReceipt,
    /// The end position of each id in `combined.id`. Empty for a single message.
    id_ends: Vec<usize>,
    /// The same for `combined.offset_id`.
    offset_id_ends: Vec<usize>,
    /// The same for the placements, which give each message's queue and offset. The broker reports them only if it has
    /// found a duplicate, since the offsets are then not consecutive.
    placement_ends: Vec<usize>,
}

impl BatchReceipt {
    pub(super) fn new(combined: SendReceipt, count: usize) -> Self {
        let part_ends = |joined: &str| {
            let mut ends: Vec<_> = joined
                .match_indices(',')
                .map(|(position, _)| position)
                .collect();
            ends.push(joined.len());
            ends
        };
        match count {
            1 => Self {
                combined,
                id_ends: Vec::new(),
                offset_id_ends: Vec::new(),
                placement_ends: Vec::new(),
            },
            _ => Self {
                id_ends: part_ends(&combined.id),
                offset_id_ends: part_ends(&combined.offset_id),
                placement_ends: combined.placements().map(part_ends).unwrap_or_default(),
                combined,
            },
        }
    }

    pub(super) fn receipt(&self, index: usize) -> SendReceipt {
        if self.id_ends.is_empty() {
            return self.combined.clone();
        }
        let placements = self.combined.placements();
        let mut receipt = SendReceipt {
            status: self.combined.status,
            id: nth_part(&self.combined.id, &self.id_ends, index).to_owned(),
            offset_id: nth_part(&self.combined.offset_id, &self.offset_id_ends, index).to_owned(),
            queue: self.combined.queue.clone(),
            queue_offset: self
                .combined
                .queue_offset
                .saturating_add(i64::try_from(index).unwrap_or(i64::MAX)),
            transaction_id: self.combined.broker_transaction_id().map(str::to_owned),
        };
        if let Some(placements) = placements {
            receipt.apply_placements(nth_part(placements, &self.placement_ends, index));
        }
        receipt
    }
}

/// The part at `index` of a comma-separated list whose parts end at `ends`. Empty if there are fewer parts.
pub(super) fn nth_part<'a>(joined: &'a str, ends: &[usize], index: usize) -> &'a str {
    let begin = match index.checked_sub(1) {
        Some(before) => ends.get(before).map(|end| end + 1),
        None => Some(0),
    };
    let part = begin
        .zip(ends.get(index))
        .and_then(|(begin, end)| joined.get(begin..*end));
    part.unwrap_or_default()
}
