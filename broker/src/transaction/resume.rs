//! Resumes a transaction that was discarded as undecided (`AdminBrokerProcessor` of RocketMQ 4.9.8).
//!
//! Its message is copied back to the queue of half messages with a check count of 0, so that the producer is asked
//! again.

use minimq_protocol::message::id::OffsetId;
use minimq_protocol::message::properties::name as property;
use minimq_protocol::name;
use minimq_store::AppendMessage;

use super::{Transactions, half};
use crate::base::Refusal;
use crate::log::journal::{Origin, first_half_offset};
use crate::log::records::{copy_of, message_at, with_properties};
use crate::log::{DiskAllowance, PendingChange};

impl Transactions {
    /// `id` is the offset id of the half message, which encodes its log offset.
    pub(crate) fn resume(&self, id: Option<&str>) -> Result<PendingChange, Refusal> {
        let durability = self.log.capture_durability();

        let failed = |why: String| {
            Refusal::error(format!(
                "Exception was thrown when putting message back to RMQ_SYS_TRANS_HALF_TOPIC. {why}"
            ))
        };
        let id_text = id.ok_or_else(|| failed("msgId is missing".into()))?;
        let id: OffsetId = id_text
            .parse()
            .map_err(|error| failed(format!("{error}")))?;
        let message = message_at(&self.store, id.physical_offset)
            .map_err(|error| failed(error.to_string()))?
            .ok_or_else(|| failed(format!("there is no message {id_text}")))?;
        if ![name::TRANS_CHECK_MAX_TIME_TOPIC, name::TRANS_HALF_TOPIC].contains(&message.topic()) {
            return Err(failed(format!(
                "message {id_text} lies in {}: it is not a discarded half message",
                message.topic()
            )));
        }
        let reset_checks = [(property::TRANSACTION_CHECK_TIMES, "0")];
        let properties = with_properties(message.properties(), &reset_checks);
        let encoded_properties = properties.as_str().as_bytes();
        // A message discarded by RocketMQ or an earlier release lacks an `Origin`, so its copy gets none (0) and starts
        // a new transaction.
        let is_transaction_known =
            message.topic() == name::TRANS_HALF_TOPIC || Origin::of(&message).is_some();
        let copy = AppendMessage {
            prepared_transaction_offset: if is_transaction_known {
                Origin::ContinuesTransaction(first_half_offset(&message)).encode()
            } else {
                0
            },
            ..copy_of(
                &message,
                name::TRANS_HALF_TOPIC,
                half::QUEUE,
                encoded_properties,
            )
        };
        let stored = self.append_half_copy(DiskAllowance::AsForSends, &message, copy);
        let stored = stored.map_err(|refusal| Refusal {
            kind: refusal.kind,
            ..Refusal::error(format!(
                "Put message back to RMQ_SYS_TRANS_HALF_TOPIC failed. {}",
                refusal.remark
            ))
        })?;
        Ok(durability.for_change_ending_at(stored.end().get()))
    }
}
