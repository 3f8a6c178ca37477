//! Receives a pull: checks it, and then reads and answers, or holds it until there are messages.

use std::time::Duration;

use minimq_common::acl::internal::Rights;
use minimq_protocol::Command;
use minimq_protocol::code::response;
use minimq_protocol::header::{FOR_ACCOUNT, FOR_GROUP, PullMessageRequest};
use minimq_protocol::name::TOOLS_CONSUMER_GROUP;
use minimq_protocol::sys_flag::pull as pull_flag;
use minimq_store::{Blocking, ReadError};
use tokio::time::Instant;

use crate::base::{Refusal, spawn};
use crate::clients::Admission;
use crate::config::BrokerConfig;
use crate::consume::pull::{Held, PullRequest, status_name, unreadable};

use super::context::RequestContext;

/// Code 11 and 361.
pub(crate) fn pull(cx: &mut RequestContext<'_, '_>, command: Command) -> Result<(), Refusal> {
    let id = command.id();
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
    let mut plan = cx
        .broker
        .pulls
        .begin(&request, &mut cx.session.gets, &config)?;
    let pulls = &cx.broker.pulls;
    if would_mix_offsets(cx, header.consumer_group) {
        spawn(plan.withhold(pulls.clone(), cx.answers.later(id).held()));
        return Ok(());
    }
    let may_wait = pull_flag::has(header.sys_flag, pull_flag::SUSPEND);
    let timeout = if config.broker.long_polling_enable {
        header.suspend_timeout_millis
    } else {
        config.broker.short_polling_time_mills
    };
    let timeout = Duration::from_millis(timeout.clamp(0, 600_000) as u64);
    plan.waits_until = may_wait.then(|| Instant::now() + timeout);
    plan.for_account = command
        .ext
        .get(FOR_ACCOUNT)
        .filter(|_| is_filter_server(&cx.rights, &config))
        .map(Into::into);
    if plan.takes_turns(pulls, &config) {
        spawn(plan.read_in_turn(pulls.clone(), cx.answers.later(id)));
        return Ok(());
    }
    match plan.read(pulls, Blocking::Refused) {
        Ok(got) if may_wait && plan.code_of(got.result.status) == response::PULL_NOT_FOUND => {
            // The filter of a heartbeat counts with its subscription.
            let admission = match plan.sub_version {
                Some(_) => Admission::default(),
                None => cx
                    .broker
                    .pending_requests
                    .admit_filter(&plan.filter, &config)?,
            };
            let held = Held::new(
                plan,
                admission,
                cx.answers.later(id).held(),
                Instant::now() + timeout,
            );
            pulls.hold(held, &config);
        }
        Ok(got)
            if !plan.claim_quota(pulls, &got)
                || plan.needs_verdicts(pulls, &got)
                || plan.rights.checks_each_message_of(&plan.topic) =>
        {
            plan.respond(pulls, cx.answers.later(id), got)
        }
        Ok(got) => {
            let (code, header) = plan.answer(pulls, &config, &got);
            let remark = Some(status_name(got.result.status));
            cx.answers
                .answer_head(id, code, remark, Some(&header), &got.records);
        }
        needs_disk @ Err(ReadError::WouldBlock) => {
            plan.respond_or_read_from_disk(pulls, cx.answers.later(id), needs_disk)
        }
        Err(error) => return Err(unreadable(&error)),
    }
    Ok(())
}

/// Whether the group's offsets are the master's, while this slave's queues may not be. The topic may have been deleted and created again
/// there. An offset in the old topic would then make the group skip messages of the new one. Tools commit no offsets.
fn would_mix_offsets(cx: &RequestContext<'_, '_>, group: &str) -> bool {
    cx.broker.replication.may_be_outdated()
        && cx.session.forwarded.is_open(cx.broker)
        && group != TOOLS_CONSUMER_GROUP
}

/// Whether the caller has an account with which a filter server can register. No other may pull on the quota of another account.
fn is_filter_server(rights: &Rights, config: &BrokerConfig) -> bool {
    rights.caller().is_some_and(|caller| {
        config.filter_server_access_key.as_deref() == Some(caller.name()) || rights.is_admin()
    })
}
