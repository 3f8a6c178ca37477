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
use super::read::Got;

/// While nothing matches, up to this many batches are read, and for up to this time.
const MOST: (usize, Duration) = (16, Duration::from_millis(500));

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
                || pulls.filters.concern_topic(self.consumer(), &self.topic))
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
        let mut got = self.filtered(pulls, got).await?;
        for _ in 1..MOST.0 {
            if !got.records.is_empty() || begun.elapsed() >= MOST.1 {
                break;
            }
            // Whatever goes wrong now, the consumer first learns how far it is.
            self.offset = got.result.next_begin_offset.get();
            let more = self.read(pulls, Blocking::Refused).ok();
            let Some(more) = more.filter(|more| !more.records.is_empty()) else {
                break;
            };
            match self.filtered(pulls, more).await {
                Ok(more) => got = more,
                Err(_) => break,
            }
        }
        Ok(got)
    }

    /// Leaves the messages that the group gets. The result ends before the first one that is not evaluated.
    async fn filtered(
        &self,
        pulls: &Arc<Pulls>,
        Got {
            mut result,
            records,
        }: Got,
    ) -> Result<Got, Refusal> {
        let messages: Result<Vec<MessageView>, _> =
            records.into_iter().flat_map(split_records).collect();
        let messages = messages
            .map_err(|error| Refusal::error(format!("a message cannot be filtered: {error}")))?;
        if let Some(length) = unapplied(pulls) {
            may_block(|| pulls.log.journal.catch_up())?;
            pulls.journal_applied.store(length, Ordering::SeqCst);
        }
        pulls.log.journal.refuse_with_gap()?;
        let verdicts = pulls.filters.apply(self.consumer(), &messages).await?;
        if let Some(next) = messages.get(verdicts.len()) {
            result.next_begin_offset = QueueOffset(next.queue_offset());
        }
        let kept = messages
            .into_iter()
            .zip(verdicts)
            .filter(|(_, is_kept)| *is_kept);
        let records: Vec<_> = kept.map(|(message, _)| message.into_raw()).collect();
        result.count = records.len();
        result.bytes = records.iter().map(|one| one.len()).sum();
        if records.is_empty() {
            result.status = GetStatus::NoMatchedMessage;
        }
        Ok(Got { result, records })
    }
}
