//! The data structures of `Producer::send_batched`. The module `batcher` describes their use.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::task::Waker;

use bytes::BytesMut;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

use super::batching::Batching;
use super::unique_key::UniqueKey;
use crate::error::{Error, Result};
use crate::message::Message;
use crate::receipt::SendReceipt;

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
    pub(super) open: Option<Batch>,
    /// The number of messages in the previous batch. It sizes the next batch's allocations.
    pub(super) last_count: usize,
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
    pub(super) batch: Batch,
}

pub(super) struct BatchOutcome {
    pub(super) result: OnceLock<BatchResult>,
    /// Indexed by the message's position in the batch.
    pub(super) wakers: Mutex<Vec<Option<Waker>>>,
}

/// The result of a whole batch, from which each message's own result is derived. The ids in its receipt are
/// comma-separated lists, with one part for each message.
pub(super) struct BatchResult {
    combined: Result<SendReceipt>,
    /// The end position of each part of the receipt's `id`. Empty for a single message.
    id_ends: Vec<usize>,
    /// The same for its `offset_id`.
    offset_id_ends: Vec<usize>,
}

impl BatchResult {
    pub(super) fn new(combined: Result<SendReceipt>, count: usize) -> Self {
        let receipt = match &combined {
            Ok(receipt) => Some(receipt),
            Err(Error::Unconfirmed { receipt, .. }) => Some(&**receipt),
            Err(_) => None,
        };
        let (id_ends, offset_id_ends) = receipt
            .filter(|_| count > 1)
            .map(|receipt| (part_ends(&receipt.id), part_ends(&receipt.offset_id)))
            .unwrap_or_default();
        Self {
            combined,
            id_ends,
            offset_id_ends,
        }
    }

    pub(super) fn of_message(&self, index: usize) -> Result<SendReceipt> {
        match &self.combined {
            Ok(combined) => Ok(self.receipt(combined, index)),
            Err(Error::Unconfirmed { reason, receipt }) => Err(Error::Unconfirmed {
                reason: *reason,
                receipt: Box::new(self.receipt(receipt, index)),
            }),
            Err(error) => Err(error.clone()),
        }
    }

    fn receipt(&self, combined: &SendReceipt, index: usize) -> SendReceipt {
        if self.id_ends.is_empty() {
            return combined.clone();
        }
        let mut receipt = SendReceipt {
            id: nth_part(&combined.id, &self.id_ends, index).to_owned(),
            offset_id: nth_part(&combined.offset_id, &self.offset_id_ends, index).to_owned(),
            queue: combined.queue.clone(),
            queue_offset: combined
                .queue_offset
                .saturating_add(i64::try_from(index).unwrap_or(i64::MAX)),
            // A batch has neither half messages nor timed ones.
            transaction_id: None,
            recall_handle: None,
            placements: Vec::new(),
        };
        if let Some(placement) = combined.placements.get(index) {
            receipt.set_placements(&[*placement]);
        }
        receipt
    }
}

fn part_ends(joined: &str) -> Vec<usize> {
    let commas = joined.match_indices(',').map(|(position, _)| position);
    commas.chain([joined.len()]).collect()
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
