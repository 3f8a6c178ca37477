//! The batches that are being filled, and the places of their messages.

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

/// How many buffers are kept for reuse.
pub(super) const SPARE: usize = 64;

/// The open batches of a producer.
pub(super) struct Batcher {
    pub(super) batching: Batching,
    pub(super) open: Mutex<OpenBatches>,
    /// Limits the number of messages in batches that are not sent yet.
    pub(super) room: Semaphore,
    /// A batch has been opened while none was.
    pub(super) opened: Notify,
    /// Buffers of finished batches, for reuse.
    pub(super) spare: Mutex<Vec<BytesMut>>,
}

#[derive(Default)]
pub(super) struct OpenBatches {
    pub(super) topics: HashMap<String, Topic>,
    /// Whether the task that sends due batches is running or will wake when the first batch is due. If not, it must
    /// be woken.
    pub(super) watched: bool,
    pub(super) closed: bool,
}

/// The open batches of a topic.
pub(super) struct Topic {
    /// With the client's namespace.
    pub(super) name: String,
    /// The first is for messages that do not wait for flush and replication, the second for those that do.
    pub(super) batches: [Option<Batch>; 2],
    /// The number of messages in the previous batch, for each of the two.
    pub(super) last_counts: [usize; 2],
}

/// An open batch.
pub(super) struct Batch {
    pub(super) due: Instant,
    /// The first message, as long as it is the only one. A single message is not sent as a batch.
    pub(super) alone: Option<(Message, UniqueKey)>,
    pub(super) records: BytesMut,
    /// Unique keys joined by `,`.
    pub(super) keys: String,
    pub(super) count: usize,
    pub(super) bytes: usize,
    pub(super) outcome: Arc<Outcome>,
}

/// A batch that is complete.
pub(super) struct FullBatch {
    pub(super) topic: String,
    pub(super) waits: bool,
    pub(super) batch: Batch,
}

/// The result of a batch, and the tasks that wait for it.
pub(super) struct Outcome {
    pub(super) result: OnceLock<Result<BatchReceipt>>,
    /// By place in the batch.
    pub(super) waiting: Mutex<Vec<Option<Waker>>>,
}

/// The receipt of a batch, with joined ids.
pub(super) struct BatchReceipt {
    all: SendReceipt,
    /// Where each id ends in the joined ones.
    ids: Vec<usize>,
    offset_ids: Vec<usize>,
    /// The same for the placements. Empty unless a message was stored before.
    placements: Vec<usize>,
}

impl BatchReceipt {
    pub(super) fn new(all: SendReceipt, count: usize) -> Self {
        let ends = |joined: &str| {
            let mut ends: Vec<_> = joined.match_indices(',').map(|(at, _)| at).collect();
            ends.push(joined.len());
            ends
        };
        match count {
            1 => Self {
                all,
                ids: Vec::new(),
                offset_ids: Vec::new(),
                placements: Vec::new(),
            },
            _ => Self {
                ids: ends(&all.id),
                offset_ids: ends(&all.offset_id),
                placements: all.placements().map(ends).unwrap_or_default(),
                all,
            },
        }
    }

    /// The receipt of one of the messages.
    pub(super) fn receipt(&self, index: usize) -> SendReceipt {
        if self.ids.is_empty() {
            return self.all.clone();
        }
        let placements = self.all.placements();
        let mut receipt = SendReceipt {
            status: self.all.status,
            id: part(&self.all.id, &self.ids, index).to_owned(),
            offset_id: part(&self.all.offset_id, &self.offset_ids, index).to_owned(),
            queue: self.all.queue.clone(),
            queue_offset: self
                .all
                .queue_offset
                .saturating_add(i64::try_from(index).unwrap_or(i64::MAX)),
            transaction_id: self.all.given_id().map(str::to_owned),
        };
        if let Some(placements) = placements {
            receipt.place(part(placements, &self.placements, index));
        }
        receipt
    }
}

/// Part `index` of a joined text whose parts end at `ends`. Empty if there are fewer parts.
pub(super) fn part<'a>(joined: &'a str, ends: &[usize], index: usize) -> &'a str {
    let begin = match index.checked_sub(1) {
        Some(before) => ends.get(before).map(|end| end + 1),
        None => Some(0),
    };
    let part = begin
        .zip(ends.get(index))
        .and_then(|(begin, end)| joined.get(begin..*end));
    part.unwrap_or_default()
}
