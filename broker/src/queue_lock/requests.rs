//! Locking and unlocking queues: codes 41 and 42. Both run on the connection's task, so its requests keep their order.

use minimq_protocol::Command;
use minimq_protocol::body::{LockBatchBody, LockBatchResponseBody};

use crate::broker::Broker;
use crate::journal::Change;
use crate::request::{Done, Refusal, RequestContext, success};

/// Queues of one request at most.
const MAX_QUEUES: usize = 10_000;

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

/// Code 41.
pub fn lock(cx: &mut RequestContext<'_, '_>, request: &Command) {
    let done = locked(cx.broker, request);
    cx.reply_when_done(request.id(), done);
}

/// Code 42.
pub fn unlock(cx: &mut RequestContext<'_, '_>, request: &Command) {
    let done = unlocked(cx.broker, request);
    cx.reply_when_done(request.id(), done);
}

fn locked(broker: &Broker, request: &Command) -> Result<Done, Refusal> {
    let (durability, body) = (broker.begin_change().even_alone(), read_body(request)?);
    let (group, client) = (&body.consumer_group, &body.client_id);
    let (mut writer, at_ms) = (broker.journal.writer()?, broker.clock.now_ms());
    let new = broker.locks.free_for(group, client, &body.mq_set, at_ms);
    // An elected master that has lost its slaves must not even renew: another one may be granting the same queues.
    if !new.is_empty() || broker.role.is_elected() {
        broker.refuse_changes()?;
    }
    writer.write(new.into_iter().map(|queue| Change::Lock {
        group: group.clone(),
        queue,
        holder: Some(client.clone()),
        at_ms,
    }))?;
    let granted = broker.locks.renew(group, client, body.mq_set, at_ms);
    let answer = LockBatchResponseBody {
        lock_ok_mq_set: granted.into_iter().map(|(queue, _)| queue).collect(),
    };
    // What is renewed may have been granted a moment ago, by a request that was not confirmed.
    Ok(Done::when(
        durability,
        writer.locks_end(),
        success(request).with_body(answer.to_wire()),
    ))
}

fn unlocked(broker: &Broker, request: &Command) -> Result<Done, Refusal> {
    let (durability, mut body) = (broker.begin_change().even_alone(), read_body(request)?);
    let (group, mut writer) = (&body.consumer_group, broker.journal_writer()?);
    body.mq_set
        .retain(|queue| broker.locks.is_held_by(group, queue, &body.client_id));
    let free = |queue| Change::Lock {
        group: group.clone(),
        queue,
        holder: None,
        at_ms: 0,
    };
    writer.write(body.mq_set.into_iter().map(free))?;
    Ok(Done::when(durability, writer.locks_end(), success(request)))
}

impl Broker {
    /// On a master: frees the queues whose locks have expired. If that fails, they can be taken over all the same.
    pub(crate) fn free_expired_locks(&self) {
        if let Ok(mut writer) = self.journal_writer() {
            let expired = self.locks.expired(self.clock.now_ms()).into_iter();
            let _ = writer.write(expired.map(|(group, queue)| Change::Lock {
                group,
                queue,
                holder: None,
                at_ms: 0,
            }));
        }
    }
}
