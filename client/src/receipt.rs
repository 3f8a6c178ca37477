//! [`SendReceipt`]: where a broker stored a message.

use minimq_protocol::body::MessageQueue;

/// Where a message was stored.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SendReceipt {
    /// The unique id that this client assigned, or for a duplicate the id of the first copy. For a batch, the ids are
    /// joined by `,`.
    pub id: String,
    /// The offset id that the broker assigned. For a batch, the ids are joined by `,`.
    pub offset_id: String,
    /// The queue.
    pub queue: MessageQueue,
    /// Offset in the queue. For a batch, that of the first message.
    pub queue_offset: i64,
    /// The broker's id of the transaction, if it gave one.
    pub transaction_id: Option<String>,
    pub(crate) recall_handle: Option<String>,
    /// One for each message if the send has duplicates, because the offsets are then not consecutive. Otherwise empty.
    pub(crate) placements: Vec<Placement>,
}

/// Where one message of a send is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Placement {
    pub(crate) queue_id: i32,
    pub(crate) queue_offset: i64,
    pub(crate) is_duplicate: bool,
}

impl SendReceipt {
    /// The handle with which a timed message can be [recalled](crate::Producer::recall). `None` if the message is not
    /// scheduled for later delivery.
    pub fn recall_handle(&self) -> Option<&str> {
        self.recall_handle.as_deref()
    }

    /// Whether the topic had this message already, and so has not stored it again. The ids, the queue and the offset
    /// are then those of the first copy. For a batch, whether all of its messages are duplicates.
    ///
    /// A duplicate is recognised by its [`dedup_id`](crate::Message::dedup_id), or on a topic with the attribute
    /// `dedup.window`. The first copy may be from an earlier attempt of this send.
    pub fn is_duplicate(&self) -> bool {
        !self.placements.is_empty() && self.placements.iter().all(|one| one.is_duplicate)
    }

    /// The indexes of the messages of a batch that are [duplicates](Self::is_duplicate).
    pub fn duplicates(&self) -> Vec<usize> {
        let placements = self.placements.iter().enumerate();
        placements
            .filter_map(|(index, one)| one.is_duplicate.then_some(index))
            .collect()
    }

    pub(crate) fn set_placements(&mut self, placements: &[Placement]) {
        if let Some(first) = placements.first() {
            self.queue.queue_id = first.queue_id;
            self.queue_offset = first.queue_offset;
        }
        if placements.iter().any(|one| one.is_duplicate) {
            self.placements = placements.to_vec();
        }
    }
}
