//! Answers the pull of a group that has a deployed filter.
//!
//! A slave receives journal records along with the messages, but applies them later. It must catch up before it
//! filters, or a message could bypass a newly attached filter.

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
use super::plan::PullPlan;
use super::read::{PullRead, SCAN_TIMEOUT};

/// The maximum number of batches that one pull reads while the filter drops every message.
const MAX_EMPTY_BATCHES: usize = 16;
/// How long a pull waits for its first verdict. This is longer than it takes to detect a missing or silent filter
/// server, and shorter than the 10 s after which Apache RocketMQ's clients time out.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(6);

/// The number of journal records, if this is a slave that may not have applied all of it.
fn unapplied_journal_length(pulls: &Pulls) -> Option<i64> {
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

impl PullPlan {
    /// The group whose filter applies: the consumer's, even if a filter server pulls on its behalf.
    pub(crate) fn consumer_group(&self) -> &str {
        self.on_behalf_of_group.as_ref().unwrap_or(&self.group)
    }

    pub(crate) fn may_need_deployed_filter(&self, pulls: &Pulls, read: &PullRead) -> bool {
        // The order of the two checks matters, because another pull may apply the journal between them, and so attach a
        // filter. In the opposite order, this pull would see neither the filter nor unapplied records, and would send
        // its messages unfiltered.
        !read.records.is_empty()
            && (unapplied_journal_length(pulls).is_some()
                || pulls
                    .filters
                    .applies_to_topic(self.consumer_group(), &self.topic))
    }

    pub(super) async fn filter_and_respond(
        mut self,
        pulls: Arc<Pulls>,
        responder: Responder,
        read: PullRead,
    ) {
        match self.read_until_kept(&pulls, read).await {
            Ok(read) => self.respond_if_allowed(&pulls, responder, read),
            Err(refusal) => responder.refuse(refusal.code, &refusal.remark),
        }
    }

    /// Applies the filter to `read`, and to further batches while it drops everything.
    pub(crate) async fn read_until_kept(
        &mut self,
        pulls: &Arc<Pulls>,
        read: PullRead,
    ) -> Result<PullRead, Refusal> {
        let started = Instant::now();
        let deadline = started + SCAN_TIMEOUT;
        let mut read = self
            .apply_filter(pulls, read, started + VERDICT_TIMEOUT)
            .await?;
        for _ in 1..MAX_EMPTY_BATCHES {
            if !read.records.is_empty() || Instant::now() >= deadline {
                break;
            }
            self.record_progress(pulls, &read);
            // After the first batch, errors only end the loop, so that the consumer still learns the offset reached.
            self.offset = read.result.next_begin_offset.get();
            let more = self.read(pulls, Blocking::Refused).ok();
            let Some(more) = more.filter(|more| !more.records.is_empty()) else {
                break;
            };
            match self.apply_filter(pulls, more, deadline).await {
                Ok(more) => read = more,
                Err(_) => break,
            }
        }
        Ok(read)
    }

    /// Extends `read` beyond the requested message count if the filter has been dropping many messages, so that one
    /// round trip to the filter server can fill the answer. The answer's byte limits still apply.
    fn read_ahead(&self, pulls: &Pulls, read: &mut PullRead) {
        let count = pulls
            .filters
            .count_to_read(self.consumer_group(), &self.topic, self.max_count);
        let has_more = read.result.next_begin_offset < read.result.max_offset;
        if count == self.max_count || read.result.count < self.max_count || !has_more {
            return;
        }
        let store_config = &pulls.config.get().store;
        let configured = store_config
            .max_transfer_bytes_on_message_in_memory
            .min(store_config.max_transfer_bytes_on_message_in_disk);
        let max_bytes = self.max_bytes.min(configured as usize);
        let extra_plan = Self {
            offset: read.result.next_begin_offset.get(),
            max_count: count - self.max_count,
            max_bytes: max_bytes.saturating_sub(read.result.bytes),
            ..self.clone()
        };
        // The extra messages are optional, so this read does not wait for the disk, and a failure is left to the next
        // pull. The size is checked because a read returns its first message even if it exceeds the limit.
        if let Ok(more) = extra_plan.read(pulls, Blocking::Refused)
            && (1..=extra_plan.max_bytes).contains(&more.result.bytes)
        {
            read.result.next_begin_offset = more.result.next_begin_offset;
            read.result.max_offset = more.result.max_offset;
            read.records.extend(more.records);
        }
    }

    /// Removes the messages that the filter drops. If the verdicts cover only the first messages, the rest are left to
    /// the next pull.
    async fn apply_filter(
        &self,
        pulls: &Arc<Pulls>,
        mut read: PullRead,
        deadline: Instant,
    ) -> Result<PullRead, Refusal> {
        self.read_ahead(pulls, &mut read);
        let PullRead {
            mut result,
            records,
        } = read;
        let messages: Result<Vec<MessageView>, _> =
            records.into_iter().flat_map(split_records).collect();
        let messages = messages
            .map(Arc::new)
            .map_err(|error| Refusal::error(format!("a message cannot be filtered: {error}")))?;
        if let Some(length) = unapplied_journal_length(pulls) {
            may_block(|| pulls.log.journal.catch_up())?;
            pulls.journal_applied.store(length, Ordering::SeqCst);
        }
        pulls.log.refuse_while_damaged()?;
        let verdicts = pulls
            .filters
            .apply(self.consumer_group(), &messages, self.max_count, deadline)
            .await?;
        if let Some(first_without_verdict) = messages.get(verdicts.len()) {
            result.next_begin_offset = QueueOffset(first_without_verdict.queue_offset());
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
        Ok(PullRead { result, records })
    }
}
