//! Builds the content of the answer to a send from the store's append results.

use minimq_protocol::message::dedup::Placement;
use minimq_protocol::message::id::{MAX_ID_LEN, OffsetId};
use minimq_protocol::message::properties::Properties;
use minimq_protocol::message::properties::name::UNIQ_KEY;
use minimq_protocol::message::timer::RecallHandle;
use minimq_protocol::name::TRANS_HALF_TOPIC;
use minimq_store::{AppendError, AppendOutcome, AppendResult};

use super::{Plan, Sends};
use crate::base::{Identity, Refusal};
use crate::dedup::{Skip, Skipped};
use crate::log::records::append_refusal;

#[derive(Debug)]
pub(crate) struct Receipt {
    /// The log offset after the send's last record.
    pub(crate) end: i64,
    pub(crate) queue_id: i32,
    pub(crate) queue_offset: i64,
    pub(crate) message_ids: MessageIds,
    pub(crate) recall_handle: Option<String>,
    /// Set only for a half message.
    pub(crate) transaction_id: Option<String>,
    /// The queue and offset of each message. Set only if deduplication found some of them already stored.
    pub(crate) placements: Option<String>,
}

#[derive(Debug)]
pub(crate) enum MessageIds {
    One(OffsetId),
    /// Comma-separated ids.
    Many(String),
}

impl Sends {
    /// `outcomes` has the results of this send's messages. `skipped` has the messages that deduplication left out, of
    /// all sends that were appended together. Its key for `outcomes[i]` is `first_index + i`.
    #[inline]
    pub(crate) fn receipt(
        &self,
        plan: &Plan<'_>,
        outcomes: &[AppendOutcome],
        first_index: usize,
        skipped: &Skipped,
    ) -> Result<Receipt, Refusal> {
        // Deduplication refuses a send as a whole, so the send's first skipped message tells whether it was refused.
        let first_skip = skipped
            .range(first_index..first_index + outcomes.len())
            .next();
        if let Some((_, Skip::Refused(refusal))) = first_skip {
            return Err(refusal.clone());
        }
        let mut receipt = build_receipt(&self.identity, plan, outcomes)
            .map_err(|error| append_refusal(&self.store, &self.log.config(), &error))?;
        if first_skip.is_some() {
            receipt.use_first_copies(&self.identity, outcomes, |index| {
                skipped.get(&(first_index + index))
            });
        }
        Ok(receipt)
    }
}

/// Fails unless all messages of the send are stored.
#[inline]
fn build_receipt(
    broker: &Identity,
    plan: &Plan<'_>,
    outcomes: &[AppendOutcome],
) -> Result<Receipt, AppendError> {
    let host = broker.store_host;
    let id_of = |result: &AppendResult| OffsetId {
        host,
        physical_offset: result.physical_offset.get(),
    };
    let mut results = outcomes.iter();
    let first = match results.next() {
        Some(Ok(result)) => result,
        Some(Err(error)) => return Err(error.clone()),
        None => return Err(AppendError::Closed),
    };
    let mut end = first.end();
    let message_ids = if outcomes.len() == 1 {
        MessageIds::One(id_of(first))
    } else {
        let mut text = String::with_capacity(outcomes.len() * (MAX_ID_LEN + 1));
        let mut buffer = [0; MAX_ID_LEN];
        text.push_str(id_of(first).write(&mut buffer));
        for outcome in results {
            let result = outcome.as_ref().map_err(Clone::clone)?;
            end = result.end();
            text.push(',');
            text.push_str(id_of(result).write(&mut buffer));
        }
        MessageIds::Many(text)
    };
    let properties = || Properties::new(plan.header.properties.unwrap_or_default());
    let recall_handle = plan.due_ms.and_then(|due_ms| {
        RecallHandle::text(plan.header.topic, &broker.name, due_ms, properties())
    });
    let transaction_id = match &*plan.topic {
        TRANS_HALF_TOPIC => properties().get(UNIQ_KEY).map(str::to_owned),
        _ => None,
    };
    Ok(Receipt {
        end: end.get(),
        queue_id: plan.answered_queue_id,
        recall_handle,
        transaction_id,
        queue_offset: first.queue_offset.get(),
        message_ids,
        placements: None,
    })
}

impl Receipt {
    /// Corrects the receipt of a send with duplicates, so that it names their first copies. A duplicate's outcome
    /// already has the offsets of its first copy, so only the id and the queue are replaced. The first copies may lie
    /// in different queues, so `placements` lists each message.
    #[cold]
    fn use_first_copies<'s>(
        &mut self,
        broker: &Identity,
        outcomes: &[AppendOutcome],
        skip_of: impl Fn(usize) -> Option<&'s Skip>,
    ) {
        let mut ids = Vec::new();
        let mut placements = Vec::new();
        let mut end = 0;
        for (index, appended) in outcomes.iter().flatten().enumerate() {
            let mut id = OffsetId {
                host: broker.store_host,
                physical_offset: appended.physical_offset.get(),
            };
            let mut placement = Placement {
                queue_id: self.queue_id,
                queue_offset: appended.queue_offset.get(),
                first_key: None,
            };
            if let Some(Skip::Duplicate(original)) = skip_of(index) {
                id = original.id;
                placement.queue_id = original.queue_id;
                placement.first_key = Some(&original.unique_key);
            }
            ids.push(id.to_string());
            placements.push(placement.to_string());
            end = end.max(appended.end().get());
        }
        // `queue_id` is that of the send's first message. A batch has no recall handle.
        if let Some(Skip::Duplicate(original)) = skip_of(0) {
            self.queue_id = original.queue_id;
            self.recall_handle = original
                .recall_handle
                .clone()
                .filter(|_| outcomes.len() == 1);
        }
        self.message_ids = MessageIds::Many(ids.join(","));
        self.placements = Some(placements.join(","));
        self.end = end;
    }
}
