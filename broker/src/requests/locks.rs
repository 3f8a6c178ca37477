//! Requests with which consumers lock and unlock queues. Both handlers run on the connection's task, so requests take
//! effect in the order in which they were sent. An answer is sent once the change of the locks is durable.

use std::collections::BTreeSet;

use minimq_protocol::Command;
use minimq_protocol::body::{LockBatchBody, LockBatchResponseBody};
use minimq_protocol::header::{FIFO_TOPICS, FROM_FORMER_MEMBERS};

use crate::base::Refusal;
use crate::consume::Takeover;

use super::context::{PendingResponse, RequestContext, success};

pub(super) const MAX_QUEUES: usize = 10_000;

fn read_body(request: &Command) -> Result<LockBatchBody, Refusal> {
    if request.body.is_empty() {
        return Err(Refusal::error(
            "the request has no body: group, client id and queues are expected",
        ));
    }
    let body = LockBatchBody::from_json(&request.body)
        .map_err(|error| Refusal::error(format!("the body names no queues: {error}")))?;
    if body.mq_set.len() > MAX_QUEUES {
        return Err(Refusal::error(format!(
            "{} queues, at most {MAX_QUEUES} are taken",
            body.mq_set.len()
        )));
    }
    Ok(body)
}

/// Answers with the queues that were granted.
///
/// Normally another client's lock can be taken only after it expires. If the request has the header field
/// `FROM_FORMER_MEMBERS`, locks whose holders are not among the group's current members are taken at once. The answer
/// echoes the field to show that this broker supports it.
pub(crate) fn lock(
    cx: &RequestContext<'_, '_>,
    request: &Command,
) -> Result<PendingResponse, Refusal> {
    let broker = cx.broker;
    let body = read_body(request)?;
    let mut answer = success(request);
    let mut takeover = Takeover::AfterExpiry;
    if request.ext.contains(FROM_FORMER_MEMBERS) {
        let members = broker.clients.members_of(&body.consumer_group).into_iter();
        let members = members.map(|member| member.client_id.to_string()).collect();
        takeover = Takeover::FromFormerMembers { members };
        answer = answer.with_ext(FROM_FORMER_MEMBERS, "true");
    }
    let mut topics = BTreeSet::from_iter(body.mq_set.iter().map(|queue| &*queue.topic));
    topics.retain(|topic| {
        broker
            .topics
            .get(topic)
            .is_some_and(|topic| topic.is_fifo())
    });
    if !topics.is_empty() {
        answer = answer.with_ext(FIFO_TOPICS, &Vec::from_iter(topics).join(","));
    }
    let (change, lock_ok_mq_set) = broker.locking.lock(body, &takeover)?;
    let granted = LockBatchResponseBody { lock_ok_mq_set };
    Ok(PendingResponse::after(
        change,
        answer.with_body(granted.to_wire()),
    ))
}

pub(crate) fn unlock(
    cx: &RequestContext<'_, '_>,
    request: &Command,
) -> Result<PendingResponse, Refusal> {
    let change = cx.broker.locking.unlock(read_body(request)?)?;
    Ok(PendingResponse::after(change, success(request)))
}
