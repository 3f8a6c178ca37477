//! Answers the pull of a group that has a deployed filter.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use minimq_protocol::message::{MessageView, split_records};
use minimq_protocol::name;
use minimq_remoting::Responder;
use minimq_store::{Blocking, GetStatus, QueueOffset};
use tokio::time::Instant;

use crate::base::{Refusal, may_block};

use super::Pulls;
use super::plan::Plan;
use super::read::{Got, SCAN_TIMEOUT};

/// While nothing matches, up to this many batches are read.
const MAX_EMPTY_BATCHES: usize = 16;
/// How long a pull waits for its first verdict. A missing or silent filter server is reported sooner, and stock clients wait 10 s.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(6);

/// The length of a slave's journal, if it may not have applied all of it. A message must not overtake an attachment before it.
fn unapplied(pulls: &Pulls) -> Option<i64> {
    let length = || {
        pulls
            .store
            .reader()
            .max_offset(name::JOURNAL_TOPIC, 0)
            .get()
    };
    let length = pulls.config.get().is_slave().then(length)?;
    (length != pulls.journal_applied.load(Ordering::SeqCst)).then_some(length)
}

impl Plan {
    pub(super) fn consumer(&self) -> &str {
        self.for_group.as_ref().unwrap_or(&self.group)
    }

    pub(crate) fn needs_verdicts(&self, pulls: &Pulls, got: &Got) -> bool {
        // In this order, since another pull may apply the journal in between.
        !got.records.is_empty()
            && (unapplied(pulls).is_some()
                || pulls.filters.applies_to_topic(self.consumer(), &self.topic))
    }

    pub(super) async fn filter_and_respond(
        mut self,
        pulls: Arc<Pulls>,
        responder: Responder,
        got: Got,
    ) {
        match self.read_until_kept(&pulls, got).await {
            Ok(got) => self.respond_if_allowed(&pulls, responder, got),
            Err(refusal) => responder.refuse(refusal.code, &refusal.remark),
        }
    }

    /// Applies the filter to what was read, and reads on for a while if it keeps nothing.
    pub(crate) async fn read_until_kept(
        &mut self,
        pulls: &Arc<Pulls>,
        got: Got,
    ) -> Result<Got, Refusal> {
        let begun = Instant::now();
        let deadline = begun + SCAN_TIMEOUT;
        let mut got = self.filtered(pulls, got, begun + VERDICT_TIMEOUT).await?;
        for _ in 1..MAX_EMPTY_BATCHES {
            if !got.records.is_empty() || Instant::now() >= deadline {
                break;
            }
            self.record_progress(pulls, &got);
            // Whatever goes wrong now, the consumer first learns how far it is.
            self.offset = got.result.next_begin_offset.get();
            let more = self.read(pulls, Blocking::Refused).ok();
            let Some(more) = more.filter(|more| !more.records.is_empty()) else {
                break;
            };
            match self.filtered(pulls, more, deadline).await {
                Ok(more) => got = more,
                Err(_) => break,
            }
        }
        Ok(got)
    }

    /// Adds the next messages to a full read if the filter will probably drop many. The limits on the bytes of an answer still hold.
    fn read_ahead(&self, pulls: &Pulls, got: &mut Got) {
        let count = pulls
            .filters
            .count_to_read(self.consumer(), &self.topic, self.max_count);
        let has_more = got.result.next_begin_offset < got.result.max_offset;
        if count == self.max_count || got.result.count < self.max_count || !has_more {
            return;
        }
        let keys = &pulls.config.get().store;
        let configured = keys
            .max_transfer_bytes_on_message_in_memory
            .min(keys.max_transfer_bytes_on_message_in_disk);
        let max_bytes = self.max_bytes.min(configured as usize);
        let rest = Self {
            offset: got.result.next_begin_offset.get(),
            max_count: count - self.max_count,
            max_bytes: max_bytes.saturating_sub(got.result.bytes),
            ..self.clone()
        };
        // The next pull waits for the disk, or reports an error. A read returns its first message whatever its size.
        if let Ok(more) = rest.read(pulls, Blocking::Refused)
            && (1..=rest.max_bytes).contains(&more.result.bytes)
        {
            got.result.next_begin_offset = more.result.next_begin_offset;
            got.result.max_offset = more.result.max_offset;
            got.records.extend(more.records);
        }
    }

    /// Leaves the messages that the group gets. The result ends before the first one that is not evaluated.
    async fn filtered(
        &self,
        pulls: &Arc<Pulls>,
        mut got: Got,
        deadline: Instant,
    ) -> Result<Got, Refusal> {
        self.read_ahead(pulls, &mut got);
        let Got {
            mut result,
            records,
        } = got;
        let messages: Result<Vec<MessageView>, _> =
            records.into_iter().flat_map(split_records).collect();
        let messages = messages
            .map(Arc::new)
            .map_err(|error| Refusal::error(format!("a message cannot be filtered: {error}")))?;
        if let Some(length) = unapplied(pulls) {
            may_block(|| pulls.log.journal.catch_up())?;
            pulls.journal_applied.store(length, Ordering::SeqCst);
        }
        pulls.log.refuse_while_damaged()?;
        let verdicts = pulls
            .filters
            .apply(self.consumer(), &messages, self.max_count, deadline)
            .await?;
        if let Some(next) = messages.get(verdicts.len()) {
            result.next_begin_offset = QueueOffset(next.queue_offset());
        }
        let kept = Arc::unwrap_or_clone(messages)
            .into_iter()
            .zip(verdicts)
            .filter(|(_, is_kept)| *is_kept);
        let records: Vec<_> = kept.map(|(message, _)| message.into_raw()).collect();
        result.count = records.len();
        result.bytes = records.iter().map(|record| record.len()).sum();
        if records.is_empty() {
            result.status = GetStatus::NoMatchedMessage;
        }
        Ok(Got { result, records })
    }
}
