//! Answers the pull of a group that has a deployed filter.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use minimq_protocol::message::{MessageView, split_records};
use minimq_protocol::name;
use minimq_remoting::Responder;
use minimq_store::{Blocking, GetStatus, QueueOffset};

use crate::broker::Broker;
use crate::deployed::sift;
use crate::durable::may_block;
use crate::request::Refusal;

use super::plan::Plan;
use super::read::Got;

/// While nothing matches, up to this many batches are read, and for up to this time.
const MOST: (usize, Duration) = (16, Duration::from_millis(500));

/// The length of a slave's journal, if it may not have applied all of it. A message must not overtake an attachment before it.
fn unapplied(broker: &Broker) -> Option<i64> {
    let length = || {
        broker
            .store
            .reader()
            .max_offset(name::JOURNAL_TOPIC, 0)
            .get()
    };
    let length = broker.config.get().is_slave().then(length)?;
    (length != broker.journal_applied.load(Ordering::SeqCst)).then_some(length)
}

impl Plan {
    fn consumer(&self) -> &str {
        self.for_group.as_ref().unwrap_or(&self.group)
    }

    pub(super) fn needs_verdicts(&self, broker: &Broker, got: &Got) -> bool {
        let (deployed, group) = (&broker.deployed, self.consumer());
        let is_retry = || self.topic.starts_with(name::RETRY_PREFIX);
        // In this order, since another pull may apply the journal in between.
        !got.records.is_empty()
            && (unapplied(broker).is_some()
                || deployed.concerns(group)
                    && (is_retry() || deployed.attached(group, &self.topic).is_some()))
    }

    pub(super) async fn sift_and_respond(
        mut self,
        broker: Arc<Broker>,
        responder: Responder,
        got: Got,
    ) {
        let begun = Instant::now();
        let mut got = match self.sifted(&broker, got).await {
            Ok(got) => got,
            Err(refusal) => return responder.refuse(refusal.code, &refusal.remark),
        };
        for _ in 1..MOST.0 {
            if !got.records.is_empty() || begun.elapsed() >= MOST.1 {
                break;
            }
            // Whatever goes wrong now, the consumer first learns how far it is.
            self.offset = got.result.next_begin_offset.get();
            let more = self.read(&broker, Blocking::Refused).ok();
            let Some(more) = more.filter(|more| !more.records.is_empty()) else {
                break;
            };
            match self.sifted(&broker, more).await {
                Ok(more) => got = more,
                Err(_) => break,
            }
        }
        self.respond_with_all(&broker, responder, &got);
    }

    /// Leaves the messages that the group gets. The result ends before the first one that is not judged.
    async fn sifted(
        &self,
        broker: &Arc<Broker>,
        Got {
            mut result,
            records,
        }: Got,
    ) -> Result<Got, Refusal> {
        let messages: Result<Vec<MessageView>, _> =
            records.into_iter().flat_map(split_records).collect();
        let messages = messages
            .map_err(|error| Refusal::error(format!("a message cannot be filtered: {error}")))?;
        if let Some(length) = unapplied(broker) {
            may_block(|| broker.journal.catch_up())?;
            broker.journal_applied.store(length, Ordering::SeqCst);
        }
        broker.journal.refuse_with_gap()?;
        let verdicts = sift(broker, self.consumer(), &messages).await?;
        if let Some(next) = messages.get(verdicts.len()) {
            result.next_begin_offset = QueueOffset(next.queue_offset());
        }
        let kept = messages
            .into_iter()
            .zip(verdicts)
            .filter(|(_, is_kept)| *is_kept);
        let records = Vec::from_iter(kept.map(|(message, _)| message.into_raw()));
        (result.count, result.bytes) = (records.len(), records.iter().map(|one| one.len()).sum());
        if records.is_empty() {
            result.status = GetStatus::NoMatchedMessage;
        }
        Ok(Got { result, records })
    }
}
