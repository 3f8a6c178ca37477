//! Applies deployed filters to messages before a group gets them, and reports the health problems of filters.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use minimq_protocol::body::FilterAttachment;
use minimq_protocol::filter::on_error::OnError;
use minimq_protocol::filter::verdicts::FILTER_FAILED_AT;
use minimq_protocol::message::MessageView;
use minimq_protocol::name;
use tokio::time::Instant;

use super::late_calls::CallOutcome;
use super::{Evaluation, EvaluationError, Filters, NO_SERVER, Purpose};
use crate::base::{Refusal, in_thread};
use crate::consume::retries::Attempts;
use crate::log::records::original_topic;
use crate::state::{ActiveAttachment, push_filter_note};

/// A request that has at least one verdict stops waiting for more once it has run for this long.
const FILL_TIMEOUT: Duration = Duration::from_millis(500);
const MAX_READ_AHEAD: usize = 1024;

/// How long a request waits for this broker to obtain the filter's module, or to catch up with the catalog.
const READY_TIMEOUT: Duration = Duration::from_secs(2);
const READY_POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone)]
pub(crate) enum NoVerdict {
    /// No filter server answers, or the filter is not ready. The caller should not try other messages, since each
    /// attempt would wait just as long.
    NoServer(Refusal),
    Refused(Refusal),
}

impl From<Refusal> for NoVerdict {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<NoVerdict> for Refusal {
    fn from((NoVerdict::NoServer(refusal) | NoVerdict::Refused(refusal)): NoVerdict) -> Self {
        refusal
    }
}

/// The topic whose attachment decides whether the group gets the message. `None` for a retry or a replayed dead letter
/// that a consumer of the group has already received. That consumer may have done half of its work, so no filter may
/// drop the message.
fn deciding_topic<'m>(group: &str, message: &'m MessageView) -> Option<&'m str> {
    let topic = message.topic();
    if !topic.starts_with(name::RETRY_PREFIX) {
        return Some(topic);
    }
    let properties = message.properties();
    let retries_at_filter_failure = properties
        .get(FILTER_FAILED_AT)
        .and_then(|attempt| attempt.parse().ok());
    // A message in a retry topic is still filtered if no consumer of this group has seen it. There are two such cases:
    // - It is a replayed dead letter on which the filter had failed. `FILTER_FAILED_AT` holds its retry count at that
    //   failure, so an unchanged count means that it has not been delivered since.
    // - It is in the retry topic of another group.
    let is_unseen_by_group = retries_at_filter_failure == Some(message.reconsume_times())
        || topic != name::retry_topic(group);
    is_unseen_by_group.then(|| original_topic(properties, topic))
}

fn refusal_of(attachment: &FilterAttachment, why: &str) -> Refusal {
    let FilterAttachment { group, topic, .. } = attachment;
    let filter = attachment.filter();
    Refusal::error(format!(
        "the filter {filter} of group {group} for topic {topic}: {why}"
    ))
}

fn count_kept(verdicts: &[bool]) -> usize {
    verdicts.iter().filter(|is_kept| **is_kept).count()
}

impl Filters {
    /// Whether messages of any topic must pass [`Filters::apply`] before the group gets them.
    pub(crate) fn applies_to_group(&self, group: &str) -> bool {
        // Check the missing attachments first. A concurrent attach adds the attachment to `deployed` and then removes
        // it from `missing`, so the opposite order could find it in neither.
        self.missing.affects_group(group) || self.deployed.has_attachment_for(group)
    }

    /// Like `applies_to_group`, but only for the messages that are stored in `topic`.
    pub(crate) fn applies_to_topic(&self, group: &str, topic: &str) -> bool {
        let is_filtered = || {
            topic.starts_with(name::RETRY_PREFIX) || self.deployed.attached(group, topic).is_some()
        };
        self.missing.affects_group(group)
            || self.deployed.has_attachment_for(group) && is_filtered()
    }

    /// How many messages to read so that about `requested` of them pass the filter, judging by the filter's last batch.
    /// This saves round trips to the filter server.
    pub(crate) fn count_to_read(&self, group: &str, topic: &str, requested: usize) -> usize {
        let Some(attached) = self.deployed.attached(group, topic) else {
            return requested;
        };
        let read_per_kept = attached.read_per_kept.load(Ordering::Relaxed);
        requested
            .saturating_mul(read_per_kept)
            .min(MAX_READ_AHEAD)
            .max(requested)
    }

    /// Returns verdicts (`true` to keep) for a prefix of `messages`. The prefix ends once `max_kept` messages are kept,
    /// or earlier after an error or a timeout. It is empty only if the deadline passes before the first verdict.
    pub(crate) async fn apply(
        self: &Arc<Self>,
        group: &str,
        messages: &Arc<Vec<MessageView>>,
        max_kept: usize,
        mut deadline: Instant,
    ) -> Result<Vec<bool>, NoVerdict> {
        let started = Instant::now();
        let mut verdicts = Vec::with_capacity(messages.len());
        let mut remaining = max_kept.max(1);
        while verdicts.len() < messages.len() && remaining > 0 {
            let call =
                self.apply_to_one_topic(group, messages, verdicts.len(), remaining, deadline);
            let Some(outcome) = call.await else {
                break;
            };
            // This request may have joined a call that an earlier request started with a higher `max_kept`, so drop
            // surplus verdicts.
            for is_kept in outcome.verdicts {
                if remaining == 0 {
                    break;
                }
                remaining -= usize::from(is_kept);
                verdicts.push(is_kept);
            }
            match outcome.error {
                Some(error) if verdicts.is_empty() => return Err(error),
                // Return the verdicts so far. The next request begins with the failed message, and gets the error.
                Some(_) => break,
                // With neither a verdict nor an error, the attachment has changed or has just become ready, so try
                // again.
                None if verdicts.is_empty() => {}
                None => deadline = deadline.min(started + FILL_TIMEOUT),
            }
            if Instant::now() >= deadline {
                break;
            }
        }
        Ok(verdicts)
    }

    /// Evaluates the consecutive messages from index `first` on that share a deciding topic. Returns `None` if the
    /// deadline passes first.
    async fn apply_to_one_topic(
        self: &Arc<Self>,
        group: &str,
        messages: &Arc<Vec<MessageView>>,
        first: usize,
        max_kept: usize,
        deadline: Instant,
    ) -> Option<CallOutcome> {
        let topic = deciding_topic(group, &messages[first]);
        let count = messages[first..]
            .iter()
            .take_while(|message| deciding_topic(group, message) == topic)
            .count();
        let Some(topic) = topic else {
            return Some(CallOutcome {
                verdicts: vec![true; count],
                error: None,
            });
        };
        let why_missing = self
            .missing
            .explain(|missing| missing.group == group && missing.topic == topic);
        let Some(attached) = self.deployed.attached(group, topic) else {
            let kept_count = if why_missing.is_some() { 0 } else { count };
            return Some(CallOutcome {
                verdicts: vec![true; kept_count],
                error: why_missing.map(|why| Refusal::error(why).into()),
            });
        };
        let attachment_id = attached.attachment.id;
        let start_call = || {
            let (filters, messages) = (self.clone(), messages.clone());
            let call = async move {
                let mut verdicts = Vec::new();
                let batch = &messages[first..first + count];
                let error = filters
                    .evaluate(&attached, batch, max_kept, &mut verdicts)
                    .await
                    .err();
                CallOutcome { verdicts, error }
            };
            call.boxed()
        };
        self.late_calls
            .join_or_start(
                attachment_id,
                &messages[first..first + count],
                deadline,
                start_call,
            )
            .await
    }

    /// Calls a filter server once, and appends its verdicts to `verdicts`. Appends none if the attachment was not ready
    /// at first, or has changed during the call. The caller then tries again.
    async fn evaluate(
        &self,
        attached: &ActiveAttachment,
        messages: &[MessageView],
        max_kept: usize,
        verdicts: &mut Vec<bool>,
    ) -> Result<(), NoVerdict> {
        let FilterAttachment { group, topic, .. } = &attached.attachment;
        let refusal = |why: &str| refusal_of(&attached.attachment, why);
        let now_ms = || self.clock.now_ms();
        if let Some(why) = self.why_not_ready(attached) {
            let wait_result =
                tokio::time::timeout(READY_TIMEOUT, self.until_ready(group, topic)).await;
            return wait_result.map_err(|_| NoVerdict::NoServer(refusal(why)));
        }
        let answer = self
            .runner
            .evaluate(attached, messages, Purpose::Delivery { max_kept })
            .await;
        let current = self.deployed.attached(group, topic);
        if current.is_none_or(|current| current.attachment.id != attached.attachment.id) {
            return Ok(());
        }
        let mut answer = answer.map_err(|error| match error {
            EvaluationError::NoServer(why) => NoVerdict::NoServer(refusal(&why)),
            EvaluationError::Refused(why) => NoVerdict::Refused(refusal(&why)),
        })?;
        // The answer must cover at least one message, by a verdict or a failure, and no more than were sent.
        let covered_count = answer.verdicts.len() + usize::from(answer.failure.is_some());
        if !(1..=messages.len()).contains(&covered_count) {
            return Err(refusal("the filter server's answer does not fit the messages").into());
        }
        answer.truncate_after_kept(max_kept);
        let evaluated = answer.verdicts.len();
        let kept = count_kept(&answer.verdicts);
        attached
            .read_per_kept
            .store((evaluated / kept.max(1)).max(1), Ordering::Relaxed);
        verdicts.extend(answer.verdicts);
        if let Some(batch) = &answer.mismatches {
            attached.mismatches.lock().add(batch);
        }
        // A failure concerns the message after the last verdict.
        let failure = answer.failure.as_ref().map(|why| {
            let message = &messages[evaluated];
            (
                message,
                format!(
                    "offset {} of {}: {why}",
                    message.queue_offset(),
                    message.topic()
                ),
            )
        });
        {
            let mut stats = attached.stats.lock();
            stats.kept += kept as i64;
            stats.dropped += (evaluated - kept) as i64;
            for line in String::from_utf8_lossy(&answer.log).lines() {
                push_filter_note(&mut stats.log, line, now_ms());
            }
            if let Some((_, why)) = &failure {
                stats.failed += 1;
                push_filter_note(&mut stats.failures, why, now_ms());
            }
        }
        let Some((message, why)) = failure else {
            return Ok(());
        };
        let cause = answer.failure.unwrap_or_default();
        let is_kept = self
            .apply_error_policy(attached, message, &cause, &why)
            .await?;
        verdicts.push(is_kept);
        Ok(())
    }

    /// Returns the verdict for a message on which the filter has failed. `cause` is the filter's error, and `why` is
    /// the same text preceded by the message's offset and topic.
    async fn apply_error_policy(
        &self,
        attached: &ActiveAttachment,
        message: &MessageView,
        cause: &str,
        why: &str,
    ) -> Result<bool, Refusal> {
        match attached.on_error {
            OnError::Pass => Ok(true),
            OnError::Drop => Ok(false),
            OnError::DeadLetter => {
                // The cause comes first, because dead-letter listings show only the start of the reason.
                let reason = format!(
                    "{cause}; filter {}, offset {} of {}",
                    attached.attachment.filter(),
                    message.queue_offset(),
                    message.topic()
                );
                let stored = self.dead_letter(attached, message, reason).await;
                if let Err(store_error) = stored {
                    let why = format!(
                        "{why}; it did not become a dead letter: {}",
                        store_error.remark
                    );
                    push_filter_note(
                        &mut attached.stats.lock().failures,
                        &why,
                        self.clock.now_ms(),
                    );
                    return Err(refusal_of(&attached.attachment, &why));
                }
                Ok(false)
            }
            OnError::Fail => {
                let remedy = match attached.attachment.expression() {
                    Some(_) => "Attach it again with --on-error pass, drop or dead-letter",
                    None => "Attach another version, or this one with --on-error",
                };
                Err(refusal_of(
                    &attached.attachment,
                    &format!("{why}. {remedy}"),
                ))
            }
        }
    }

    /// Evaluates the group's filter on one message, without updating statistics or applying the error policy.
    pub(crate) async fn dry_run(
        &self,
        group: &str,
        topic: &str,
        message: MessageView,
    ) -> Result<Evaluation, Refusal> {
        let attached = self.deployed.attached(group, topic).ok_or_else(|| {
            Refusal::error(format!("group {group} has no filter for topic {topic}"))
        })?;
        if let Some(outage) = self.refusal_if_unavailable(group, topic) {
            return Err(outage);
        }
        let answer = self
            .runner
            .evaluate(&attached, &[message], Purpose::Trial)
            .await;
        answer.map_err(
            |(EvaluationError::NoServer(why) | EvaluationError::Refused(why))| Refusal::error(why),
        )
    }

    fn why_not_ready(&self, attached: &ActiveAttachment) -> Option<&'static str> {
        if !self.log.catch_up.is_current() {
            return Some(
                "it may be outdated, so the group waits until this broker has caught up with the catalog. See `mqadmin \
                 cluster status`",
            );
        }
        attached.lacks_module().then_some(
            "this broker lacks its module. Start a set that has it, or deploy the same file again",
        )
    }

    async fn until_ready(&self, group: &str, topic: &str) {
        while self
            .deployed
            .attached(group, topic)
            .is_some_and(|attached| self.why_not_ready(&attached).is_some())
        {
            tokio::time::sleep(READY_POLL_INTERVAL).await;
        }
    }

    /// Stores a message as a dead letter, and waits until it is durable. Only then may the group move past the message.
    async fn dead_letter(
        &self,
        attached: &ActiveAttachment,
        message: &MessageView,
        why: String,
    ) -> Result<(), Refusal> {
        let retries = self.retries.clone();
        let group = attached.attachment.group.clone();
        let message = message.clone();
        let stored = in_thread(move || {
            let position = (message.topic(), message.queue_id(), message.queue_offset());
            retries.dead_letter(&group, position, Attempts::FilterFailed, &why)
        });
        let change = stored.await??;
        change.wait(&self.log).await
    }

    pub(crate) fn refusal_if_unavailable(&self, group: &str, topic: &str) -> Option<Refusal> {
        let attached = self.deployed.attached(group, topic)?;
        let why = self
            .why_not_ready(&attached)
            .or_else(|| (!self.runner.is_available()).then_some(NO_SERVER))?;
        Some(refusal_of(&attached.attachment, why))
    }

    /// The health problem, if a group gets no messages because a filter or a filter server is missing.
    pub(crate) fn problem(&self) -> Option<String> {
        if self.config.get().is_slave() {
            return None;
        }
        // A filter on a topic that this broker does not have holds up no group here.
        let mut topics = self.missing.topics();
        topics.retain(|topic| self.topics.contains(topic));
        self.missing
            .explain(|attachment| topics.contains(&attachment.topic))
            .or_else(|| self.missing.explain_unknown_attachments())
            .or_else(|| self.missing_server_problem())
    }

    /// One warning for each filter expression that does not fit most of its messages, for example because they lack a
    /// field that it reads.
    pub(crate) fn mismatch_warnings(&self) -> Vec<String> {
        // A slave evaluates no messages, so mismatch counts from its time as master would never be cleared.
        if self.config.get().is_slave() {
            return Vec::new();
        }
        let warning = |attached: &Arc<ActiveAttachment>| {
            let FilterAttachment { group, topic, .. } = &attached.attachment;
            let cause = attached.mismatches.lock().warning()?;
            Some(format!(
                "the filter of group {group} for topic {topic} does not fit most messages, because {cause}"
            ))
        };
        self.deployed
            .all_attached()
            .iter()
            .filter_map(warning)
            .collect()
    }

    pub(crate) fn has_server(&self) -> bool {
        self.runner.is_available()
    }

    fn missing_server_problem(&self) -> Option<String> {
        if self.has_server() {
            return None;
        }
        let all = self.deployed.all_attached();
        let needed = all
            .iter()
            .find(|attached| self.topics.get(&attached.attachment.topic).is_some())?;
        let FilterAttachment { group, topic, .. } = &needed.attachment;
        Some(format!(
            "group {group} has a filter for topic {topic} and gets nothing: {NO_SERVER}"
        ))
    }
}
