//! The main path of a pull: validate the request into a `PullPlan`, decide its outcome, respond. This code runs on the
//! connection's task, so it reads only from memory. `consume::pull` answers the pulls that have to wait.

use std::time::Duration;

use minimq_common::acl::Rights;
use minimq_protocol::code::response;
use minimq_protocol::header::{FOR_ACCOUNT, FOR_GROUP, PullMessageRequest};
use minimq_protocol::message::sys_flag::pull as pull_flag;
use minimq_protocol::{Command, RequestId};
use minimq_store::{Blocking, ReadError};
use tokio::time::Instant;

use super::context::{RequestContext, Session};
use crate::base::{Refusal, spawn};
use crate::clients::Admission;
use crate::config::BrokerConfig;
use crate::consume::positions::{GroupQueue, Redirect};
use crate::consume::pull::{LongPoll, PullPlan, PullRead, PullRequest, read_refusal, status_name};

const MAX_POLL_TIMEOUT_MS: i64 = 600_000;

enum Outcome {
    Ready(PullRead),
    /// The result must first pass a quota, a deployed filter, or an access check of each message.
    NeedsChecks(PullRead),
    NotInMemory,
    LongPoll {
        /// Counts the pull's filter against the memory limit for waiting requests.
        admission: Admission,
        timeout: Duration,
    },
    /// The consumer is far behind, and its read is paced so that it does not slow down sends.
    Throttled,
    /// This slave's queues may be outdated, so the consumer gets no messages and keeps its offset.
    Withheld,
    /// After a seek, the consumer gets no messages, and is told to go on at this offset.
    Suggested(i64),
    /// The read has failed, or there is no room for another long poll's filter.
    Refused(Refusal),
}

pub(crate) fn pull(cx: &mut RequestContext<'_, '_>, command: Command) -> Result<(), Refusal> {
    let config = cx.broker.config.to_arc();
    let peer = cx.answers.connection().peer();
    let header: PullMessageRequest<'_> = command.header()?;
    let request = PullRequest {
        for_group: command.ext.get(FOR_GROUP),
        connection: cx.answers.connection().id(),
        peer,
        rights: &cx.rights,
        header: &header,
    };
    let Session {
        pull_stats, reads, ..
    } = cx.session;
    let mut plan = cx
        .broker
        .pulls
        .begin(&request, pull_stats, reads, &config)?;
    let outcome = decide(cx, &command, &header, &config, &mut plan);
    respond(cx, command.id(), &config, plan, outcome);
    Ok(())
}

/// Completes the plan, and reads from memory unless the pull is withheld or throttled. Reserves quota for the messages
/// that it finds.
fn decide(
    cx: &RequestContext<'_, '_>,
    command: &Command,
    header: &PullMessageRequest<'_>,
    config: &BrokerConfig,
    plan: &mut PullPlan,
) -> Outcome {
    let pulls = &cx.broker.pulls;
    if must_withhold_messages(cx, plan) {
        return Outcome::Withheld;
    }
    if let Some(Redirect::Suggest(offset)) = plan.redirect {
        return Outcome::Suggested(offset);
    }
    let may_wait = pull_flag::has(header.sys_flag, pull_flag::SUSPEND);
    let timeout = poll_timeout(header, config);
    plan.waits_until = may_wait.then(|| Instant::now() + timeout);
    plan.on_behalf_of_account = command
        .ext
        .get(FOR_ACCOUNT)
        .filter(|_| is_filter_server(&cx.rights, config))
        .map(Into::into);
    if plan.redirect.is_none() && plan.is_throttled(pulls, config) {
        return Outcome::Throttled;
    }
    let fetched = match plan.read(pulls, Blocking::Refused) {
        Ok(fetched) => fetched,
        Err(ReadError::WouldBlock) => return Outcome::NotInMemory,
        Err(error) => return Outcome::Refused(read_refusal(&error)),
    };
    if may_wait && plan.response_code(fetched.result.status) == response::PULL_NOT_FOUND {
        plan.is_stopped = plan.offset < fetched.result.max_offset.get()
            && pulls
                .clients
                .contest((&plan.group, &plan.topic), &plan.reader)
                .is_some();
        let admitted = match plan.sub_version {
            // The filter came with a heartbeat, and its memory is counted with the group's subscription.
            Some(_) => Ok(Admission::default()),
            None => pulls.pending_requests.admit_filter(&plan.filter, config),
        };
        match admitted {
            Ok(admission) => Outcome::LongPoll { admission, timeout },
            Err(refusal) => Outcome::Refused(refusal),
        }
    } else if !plan.claim_quota(pulls, &fetched)
        || plan.may_need_deployed_filter(pulls, &fetched)
        || plan.rights.checks_each_message_of(&plan.topic)
    {
        Outcome::NeedsChecks(fetched)
    } else {
        Outcome::Ready(fetched)
    }
}

fn respond(
    cx: &mut RequestContext<'_, '_>,
    id: RequestId,
    config: &BrokerConfig,
    plan: PullPlan,
    outcome: Outcome,
) {
    let (pulls, answers) = (&cx.broker.pulls, &mut *cx.answers);
    match outcome {
        Outcome::Ready(fetched) => {
            let (code, header) = plan.prepare_response(pulls, config, &fetched);
            let remark = Some(status_name(fetched.result.status));
            answers.answer_head(id, code, remark, Some(&header), &fetched.records);
        }
        Outcome::NeedsChecks(fetched) => plan.respond(pulls, answers.later(id), fetched),
        Outcome::NotInMemory => {
            plan.respond_or_read_from_disk(pulls, answers.later(id), Err(ReadError::WouldBlock))
        }
        Outcome::LongPoll { admission, timeout } => {
            let responder = answers.later(id).held();
            let long_poll = LongPoll::new(plan, admission, responder, Instant::now() + timeout);
            pulls.hold(long_poll, config);
        }
        Outcome::Throttled => spawn(plan.read_throttled(pulls.clone(), answers.later(id))),
        Outcome::Withheld => {
            spawn(plan.redirect_after_delay(pulls.clone(), answers.later(id).held()))
        }
        Outcome::Suggested(offset) => {
            spawn(plan.suggest_offset(pulls.clone(), answers.later(id).held(), offset))
        }
        Outcome::Refused(refusal) => answers.answer(id, refusal.to_answer(id)),
    }
}

fn poll_timeout(header: &PullMessageRequest<'_>, config: &BrokerConfig) -> Duration {
    let timeout_ms = if config.broker.long_polling_enable {
        header.suspend_timeout_millis
    } else {
        config.broker.short_polling_time_mills
    };
    Duration::from_millis(timeout_ms.clamp(0, MAX_POLL_TIMEOUT_MS) as u64)
}

/// Whether this is a slave that must give the group no messages, for one of these reasons:
/// - It has yet to catch up with its master.
/// - It may have fallen behind again, and it forwards the group's commits to the master.
/// - The group has a pending seek, which only the master can end.
///
/// In the first two cases, the slave may not know that the master has deleted and recreated the topic. An offset from
/// the old topic, committed at the master, would make the group skip messages of the new topic.
/// Admin tools commit no offsets, so `needs_current_queue` exempts them.
fn must_withhold_messages(cx: &RequestContext<'_, '_>, plan: &PullPlan) -> bool {
    let broker = cx.broker;
    let is_behind = broker.log.has_yet_to_catch_up()
        || broker.replication.may_be_outdated() && cx.session.forwarded.should_forward(broker);
    let queue = GroupQueue::new(plan.consumer_group(), &plan.topic, plan.queue_id);
    (is_behind || broker.positions.leaves_seek_to_master(queue)) && plan.needs_current_queue()
}

/// Whether the caller has an account with which a filter server can register. Only such a caller may charge a pull to
/// the quota of another account.
fn is_filter_server(rights: &Rights, config: &BrokerConfig) -> bool {
    rights.caller().is_some_and(|caller| {
        config.filter_server_access_key.as_deref() == Some(caller.name()) || rights.is_admin()
    })
}
