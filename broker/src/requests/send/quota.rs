//! Applies the rate limits of topics and accounts to the sends that arrive in one read from a socket.
//!
//! A producer may pipeline sends to a queue. If one were refused and later ones accepted, its messages would be stored
//! out of order. So a refusal marks the queue as *interrupted* for that producer. The sends behind the refused one
//! (`FLAG_FOLLOWS`) are refused too, until the producer resends it (`FLAG_RESUMES`).

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use minimq_protocol::header::{FLAG_FOLLOWS, FLAG_RESUMES, RETRY_AFTER_MS, SendMessageRequest};
use minimq_protocol::{Command, RequestId};
use minimq_remoting::{Answers, DeferredAnswers};

use crate::base::spawn;
use crate::produce::Plan;
use crate::quota::{Exceeded, SendQuotas};
use crate::requests::context::{SendRequest, account_of};
use crate::services::Broker;

/// Refusals are sent this much later, to slow down a producer that retries at once. The connection is served meanwhile,
/// because it carries other topics too.
pub(super) const REFUSAL_DELAY: Duration = Duration::from_millis(20);
/// A connection's table of interrupted queues is cleared at this size. RocketMQ's producers never send `FLAG_RESUMES`,
/// so nothing else removes their entries.
const MAX_INTERRUPTED_QUEUES: usize = 4096;

pub(super) struct QuotaCheck<'c> {
    broker: &'c Broker,
    /// The last refusal for each interrupted queue, by the hash of producer group, topic and queue id.
    interrupted: &'c mut HashMap<u64, Exceeded>,
    /// The topic and account of the last send. The next one is likely to have the same.
    last_topic_and_account: Option<(&'c str, Option<&'c str>)>,
    /// The cached quotas of that topic and account. `None` if they have none.
    quotas: Option<SendQuotas>,
    refusals: Option<DeferredAnswers>,
}

impl<'c> QuotaCheck<'c> {
    pub(super) fn new(broker: &'c Broker, interrupted: &'c mut HashMap<u64, Exceeded>) -> Self {
        Self {
            broker,
            interrupted,
            last_topic_and_account: None,
            quotas: None,
            refusals: None,
        }
    }

    /// Returns whether the send may proceed. If not, queues a refusal, which [`QuotaCheck::finish`] sends.
    #[inline]
    pub(super) fn admit_or_refuse(
        &mut self,
        request: &'c SendRequest,
        header: &SendMessageRequest<'c>,
        answers: &mut Answers<'_>,
    ) -> bool {
        let account = request.account(self.broker);
        if self.last_topic_and_account != Some((header.topic, account)) {
            self.last_topic_and_account = Some((header.topic, account));
            self.quotas = self.broker.quotas.of_sends(header.topic, account);
        }
        if self.quotas.is_none() && self.interrupted.is_empty() {
            return true;
        }
        let Err(exceeded) = self.check(request.flag(), header) else {
            return true;
        };
        answers.answers_to(request.code());
        let refusals = self.refusals.get_or_insert_with(|| answers.deferred());
        refusals.answer(request.id(), refuse(request.id(), &exceeded));
        false
    }

    fn check(&mut self, flag: i32, header: &SendMessageRequest<'_>) -> Result<(), Exceeded> {
        // A slave applies no quota: it either forwards the send to its master or refuses it anyway.
        if self.broker.config.get().is_slave() {
            return Ok(());
        }
        let queue_key = || {
            BuildHasherDefault::<DefaultHasher>::new().hash_one((
                header.producer_group,
                header.topic,
                header.queue_id,
            ))
        };
        if let Some(Err(exceeded)) = self.quotas.as_ref().map(SendQuotas::check) {
            if self.interrupted.len() >= MAX_INTERRUPTED_QUEUES {
                self.interrupted.clear();
            }
            self.interrupted.insert(queue_key(), exceeded.clone());
            return Err(exceeded);
        }
        if flag & FLAG_RESUMES != 0 {
            self.interrupted.remove(&queue_key());
        } else if flag & FLAG_FOLLOWS != 0
            && let Some(last_refusal) = self.interrupted.get_mut(&queue_key())
        {
            // The quota allows sends again. This one is refused only to keep the order, so the producer may retry at
            // once.
            last_refusal.wait = Duration::ZERO;
            return Err(last_refusal.clone());
        }
        Ok(())
    }

    /// Charges the last admitted send to its quotas.
    #[inline]
    pub(super) fn charge(&self, plan: &Plan<'_>) {
        if let Some(quotas) = &self.quotas {
            quotas.charge(&plan.header, plan.body, plan.count);
        }
    }

    pub(super) fn finish(self) {
        if let Some(refusals) = self.refusals {
            spawn(async move {
                tokio::time::sleep(REFUSAL_DELAY).await;
                refusals.send();
            });
        }
    }
}

/// Applies the quotas to the reply of a request-reply call. Returns the refusal, if there is one.
pub(super) fn limit_reply(
    broker: &Broker,
    command: &Command,
    header: &SendMessageRequest<'_>,
) -> Option<Command> {
    let account = broker
        .access
        .as_ref()
        .and_then(|control| account_of(control, command));
    let quotas = broker.quotas.of_sends(header.topic, account)?;
    if let Err(exceeded) = quotas.check() {
        return Some(refuse(command.id(), &exceeded));
    }
    // A reply is one message, whatever its header says.
    let single = SendMessageRequest {
        batch: false,
        ..*header
    };
    let message_count = 1;
    quotas.charge(&single, &command.body, message_count);
    None
}

fn refuse(id: RequestId, exceeded: &Exceeded) -> Command {
    exceeded.count_limited();
    if id.oneway {
        exceeded.count_dropped();
    }
    let answer = exceeded.to_refusal().to_answer(id);
    answer.with_ext(
        RETRY_AFTER_MS,
        itoa::Buffer::new().format(exceeded.wait_ms()),
    )
}
