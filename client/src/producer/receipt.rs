//! [`SendReceipt`]: where a broker stored a message.

use minimq_protocol::Command;
use minimq_protocol::body::MessageQueue;
use minimq_protocol::code::response;
use minimq_protocol::header::SendMessageResponse;
use minimq_protocol::internal::dedup::{PLACEMENTS, Placement, duplicate_flags};
use minimq_protocol::timer::RecallHandle;

use crate::core::header_of;
use crate::error::{Error, Result};
use crate::settings::Settings;

/// If the send has duplicates, the broker answers with *placements*: a comma-separated list with `QUEUE:OFFSET` for
/// each new message, and `QUEUE:OFFSET:FIRST_KEY` for each duplicate.
///
/// A new field would break programs that construct or destructure a `SendReceipt`. So the placements are packed into
/// `transaction_id`, as `repeats=PLACEMENTS ID`. `ID` is the broker's transaction id or recall handle, if any.
const DUPLICATES_PREFIX: &str = "repeats=";

/// How a message was stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SendStatus {
    /// Stored, and flushed and replicated as far as the broker's configuration requires.
    Stored,
    /// Stored, but the flush to disk was not confirmed in time.
    FlushTimeout,
    /// Stored, but no slave has confirmed in time.
    SlaveTimeout,
    /// Stored, but no slave is available.
    NoSlave,
}

/// Where a message was stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SendReceipt {
    /// Whether flush and replication were confirmed.
    pub status: SendStatus,
    /// The unique id that this client assigned, or for a duplicate the id of the first copy. For a batch, the ids are
    /// joined by `,`.
    pub id: String,
    /// The offset id that the broker assigned. For a batch, the ids are joined by `,`.
    pub offset_id: String,
    /// The queue.
    pub queue: MessageQueue,
    /// Offset in the queue. For a batch, that of the first message.
    pub queue_offset: i64,
    /// Transaction id, if the broker gave one. For a timed message it is the [recall handle](Self::recall_handle). If
    /// the send has [duplicates](Self::duplicates), the value has an internal format: use the receipt's methods
    /// instead.
    pub transaction_id: Option<String>,
}

impl SendReceipt {
    /// The handle with which a timed message can be [recalled](crate::Producer::recall). `None` if the message is not
    /// scheduled for later delivery.
    pub fn recall_handle(&self) -> Option<&str> {
        let handle = self.broker_transaction_id();
        handle.filter(|handle| handle.parse::<RecallHandle>().is_ok())
    }

    /// Whether the topic had this message already, and so has not stored it again. The ids, the queue and the offset
    /// are then those of the first copy. For a batch, whether all of its messages are duplicates.
    ///
    /// Only a topic with the attribute `dedup.window` recognises duplicates. The first copy may be from an earlier
    /// attempt of this send.
    pub fn is_duplicate(&self) -> bool {
        self.placements()
            .is_some_and(|placements| duplicate_flags(placements).all(|is_duplicate| is_duplicate))
    }

    /// The indexes of the messages of a batch that are [duplicates](Self::is_duplicate).
    pub fn duplicates(&self) -> Vec<usize> {
        let flags = duplicate_flags(self.placements().unwrap_or_default()).enumerate();
        flags
            .filter_map(|(index, is_duplicate)| is_duplicate.then_some(index))
            .collect()
    }

    /// Splits `transaction_id` into the placements and the id that the broker gave. `None` if the send had no
    /// duplicates.
    fn split_transaction_id(&self) -> Option<(&str, &str)> {
        self.transaction_id
            .as_ref()?
            .strip_prefix(DUPLICATES_PREFIX)?
            .split_once(' ')
    }

    pub(super) fn placements(&self) -> Option<&str> {
        self.split_transaction_id()
            .map(|(placements, _)| placements)
    }

    /// The transaction id or the recall handle, as the broker gave it.
    pub(super) fn broker_transaction_id(&self) -> Option<&str> {
        match self.split_transaction_id() {
            Some((_placements, id)) => Some(id).filter(|id| !id.is_empty()),
            None => self.transaction_id.as_deref(),
        }
    }

    pub(super) fn apply_placements(&mut self, placements: &str) {
        let parsed: Vec<_> = placements.split(',').map_while(Placement::parse).collect();
        if let Some(first) = parsed.first() {
            self.queue.queue_id = first.queue_id;
            self.queue_offset = first.queue_offset;
        }
        // Only a duplicate has a `first_key`: the id of its first copy, which replaces the id that was sent.
        if parsed.iter().any(|placement| placement.first_key.is_some()) {
            let ids = parsed.iter().zip(self.id.split(','));
            self.id =
                Vec::from_iter(ids.map(|(placement, sent_id)| placement.id_for(sent_id))).join(",");
            self.transaction_id = Some(format!(
                "{DUPLICATES_PREFIX}{placements} {}",
                self.broker_transaction_id().unwrap_or_default()
            ));
        }
    }

    pub(super) fn from_answer(
        settings: &Settings,
        addr: &str,
        answer: &Command,
        unique_keys: &str,
        queue: &MessageQueue,
    ) -> Result<Self> {
        let status = match answer.code {
            response::SUCCESS => SendStatus::Stored,
            response::FLUSH_DISK_TIMEOUT => SendStatus::FlushTimeout,
            response::FLUSH_SLAVE_TIMEOUT => SendStatus::SlaveTimeout,
            response::SLAVE_NOT_AVAILABLE => SendStatus::NoSlave,
            _ => return Err(Error::refused(addr, answer)),
        };
        let header: SendMessageResponse = header_of(addr, answer)?;
        let mut receipt = Self {
            status,
            id: unique_keys.to_owned(),
            offset_id: header.msg_id.to_owned(),
            queue: MessageQueue {
                topic: settings.strip_namespace(&queue.topic).into_owned(),
                broker_name: queue.broker_name.clone(),
                queue_id: header.queue_id,
            },
            queue_offset: header.queue_offset,
            transaction_id: answer
                .ext
                .get("recallHandle")
                .or(header.transaction_id)
                .map(str::to_owned),
        };
        if let Some(placements) = answer.ext.get(PLACEMENTS) {
            receipt.apply_placements(placements);
        }
        Ok(receipt)
    }
}
