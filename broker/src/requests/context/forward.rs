//! Forwards client requests from a former master to the new master. RocketMQ's clients refresh their routes only every
//! 30 s, and would fail until then.
//!
//! A broker forwards in two cases:
//!
//! - It is handing over the master role, or has recently done so. `broker.forwarding` tracks this *window*, which opens
//!   when the broker stops accepting messages and closes 40 s after the broker has become a slave.
//! - It is a slave, and the name servers elect the masters. This needs no window, so it also covers a former master
//!   that has restarted.
//!
//! For each request that needs a master, the handler asks `should_forward` and then calls `push`. At the end of the
//! socket read, `forward_all` sends the collected requests. If no master accepts them yet, it retries for up to
//! `Timings::master_wait`.

use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::code::traits::Trait;
use minimq_protocol::code::{request, response};
use minimq_protocol::refusal::{FORWARDED, RefusalKind};
use minimq_remoting::{Answers, Connection};

use super::client_fields::{Signing, wrap_forwarded};
use crate::base::{Refusal, boot_time};
use crate::services::Broker;

/// Once a handover has lasted, or an elected master has been unreachable, for this many times `Timings::master_wait`,
/// requests no longer wait for a master. Producers then have time to try another broker.
const MAX_MASTER_WAITS: u32 = 2;
const RETRY_BACKOFF: Duration = Duration::from_millis(20);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout of a forwarded request. The new master may have to wait for its slaves.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct ForwardQueue {
    connected_at: Duration,
    requests: Vec<Command>,
}

impl ForwardQueue {
    pub(crate) fn new() -> Self {
        Self {
            connected_at: boot_time(),
            requests: Vec::new(),
        }
    }

    /// Whether this connection's requests are forwarded. Without elections, only connections from before the handover
    /// are forwarded. Newer ones are refused, which lets a script see that the handover is complete.
    pub(crate) fn should_forward(&self, broker: &Broker) -> bool {
        let window_applies =
            |opened_at| self.connected_at <= opened_at || broker.role.uses_elections();
        (broker.forwarding.open_since().is_some_and(window_applies)
            || is_slave_of_elected_master(broker))
            && !broker.stopping.is_cancelled()
    }

    pub(crate) fn push(&mut self, request: Command) {
        self.requests.push(request);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Forwards the requests in order, and relays the answers. The connection is not read meanwhile.
    ///
    /// Requests that cannot be forwarded are refused, except consumer offset queries: RocketMQ's consumer treats any
    /// error as "no offset", and would skip to the end of the queue. Those queries are returned, and the caller answers
    /// them from this broker's own offsets.
    pub(crate) async fn forward_all(
        &mut self,
        broker: &Broker,
        answers: &mut Answers<'_>,
    ) -> Vec<Command> {
        let mut pending = std::mem::take(&mut self.requests);
        // Forward no request a second time, or two former masters could pass it back and forth.
        let already_forwarded: Vec<Command> = pending
            .extract_if(.., |request| was_forwarded(request))
            .collect();
        let handover_start = broker.forwarding.last_window_start();
        let master_wait = broker.timings.master_wait;
        let mut deadline = boot_time() + master_wait;
        if !is_slave_of_elected_master(broker) {
            deadline = deadline.min(handover_start + master_wait * MAX_MASTER_WAITS);
        }
        while !pending.is_empty() {
            let is_last_attempt = boot_time() >= deadline || broker.stopping.is_cancelled();
            if let Some(master) = connect_to_master(broker).await {
                let after_batch = pending.split_off(if is_last_attempt {
                    pending.len()
                } else {
                    count_up_to_removal(&pending)
                });
                let signing = Signing {
                    has_account: broker.account.is_some(),
                    // A master that authorises forwarded clients itself knows the fields that carry their identity.
                    master_knows_fields: broker.master.authorizing_address().is_some(),
                };
                pending = forward_batch(&master, signing, pending, is_last_attempt, answers).await;
                // Record that a client has just used this broker, because a former master delays its shutdown while
                // clients use it.
                let time_since_use = Duration::ZERO;
                broker.forwarding.record_use(time_since_use);
                let all_answered = pending.is_empty();
                pending.extend(after_batch);
                if all_answered {
                    continue;
                }
            }
            if is_last_attempt || pending.is_empty() {
                break;
            }
            tokio::time::sleep(RETRY_BACKOFF).await;
        }
        pending.extend(already_forwarded);
        refuse(
            pending.extract_if(.., |request| !is_offset_query(request)),
            answers,
        );
        pending
    }
}

/// Whether this slave may answer a deletion with success and do nothing. Some tools send a deletion to the master and
/// to every slave, and the master's deletion is replicated anyway. But if the sender has mistaken this broker for the
/// master, no broker would carry out the deletion.
pub(crate) fn may_leave_to_master(broker: &Broker) -> bool {
    // That mistake is possible if masters are elected, if this broker was recently the master, or if the master is
    // unreachable.
    !broker.role.uses_elections()
        && broker.forwarding.open_since().is_none()
        && !*broker.master.watch_unreachable().borrow()
}

fn is_slave_of_elected_master(broker: &Broker) -> bool {
    broker.config.get().is_slave()
        && broker.role.uses_elections()
        // RocketMQ's master would not check the client's rights on a forwarded request.
        && !broker.master.skips_forwarded_permission_checks()
        && broker.master.unreachable_for() < broker.timings.master_wait * MAX_MASTER_WAITS
}

/// How many requests may be forwarded together: up to and including the first that removes messages. If that request
/// were retried after later sends, it could remove their messages.
fn count_up_to_removal(requests: &[Command]) -> usize {
    let removal = requests
        .iter()
        .position(|request| Trait::RemovesMessages.applies_to(request.code));
    removal.map_or(requests.len(), |at| at + 1)
}

fn refuse(requests: impl Iterator<Item = Command>, answers: &mut Answers<'_>) {
    let refusal = Refusal::unavailable(
        RefusalKind::NotMaster,
        "Another broker becomes master in the place of this one",
    );
    for request in requests {
        answers.answers_to(request.code);
        answers.answer(request.id(), refusal.to_answer(request.id()));
    }
}

/// Whether the request has the field `FORWARDED`. `ext.contains` cannot be used: the field's value is empty, and binary
/// headers treat empty values as absent.
pub(crate) fn was_forwarded(request: &Command) -> bool {
    request.ext.iter().any(|(key, _)| key == FORWARDED)
}

/// Valid for the requests of a `ForwardQueue`: each is either a send, or has a code with `Trait::Forwarded`.
fn is_send(request: &Command) -> bool {
    !Trait::Forwarded.applies_to(request.code)
}

fn is_offset_query(request: &Command) -> bool {
    request.code == request::QUERY_CONSUMER_OFFSET
}

/// A connection to the master. If the handover was called off, the master is this broker itself.
async fn connect_to_master(broker: &Broker) -> Option<Connection> {
    let address = match (
        broker.config.get().is_slave(),
        broker.forwarding.open_since(),
    ) {
        // A former master: use its successor's address for clients.
        (true, Some(_)) => broker.master.places()?.clients,
        // Any other slave: use only a master that authorises the client itself, because this slave's copy of the users
        // may be out of date.
        (true, None) => broker.master.authorizing_address()?,
        (false, None) => broker.identity.address.clone(),
        // The handover is still in progress.
        (false, Some(_)) => return None,
    };
    tokio::time::timeout(CONNECT_TIMEOUT, broker.client.connect(&address))
        .await
        .ok()?
        .ok()
}

/// Forwards the requests, and relays the final answers. Returns the requests to retry.
async fn forward_batch(
    master: &Connection,
    signing: Signing,
    requests: Vec<Command>,
    is_last_attempt: bool,
    answers: &mut Answers<'_>,
) -> Vec<Command> {
    let source = answers.connection().source();
    let call =
        |request| master.start_call(wrap_forwarded(request, source, signing), ANSWER_TIMEOUT);
    let calls: Vec<_> = requests.iter().map(call).collect();
    let mut to_retry = Vec::new();
    for (request, call) in requests.into_iter().zip(calls) {
        let Ok(call) = call else {
            to_retry.push(request);
            continue;
        };
        let outcome_unknown = |error| {
            Refusal::error(format!(
                "the request was passed on to the new master, which did not answer: {error}"
            ))
        };
        let answer = call.await.map_or_else(
            |error| outcome_unknown(error).to_answer(request.id()),
            |answer| *answer,
        );
        let must_retry = if is_offset_query(&request) {
            // Retry a query if it has failed, or if an earlier request awaits a retry. A new master answers queries
            // while it still refuses commits, so the query could overtake an earlier commit.
            !to_retry.is_empty()
                || !matches!(answer.code, response::SUCCESS | response::QUERY_NOT_FOUND)
        } else {
            !is_last_attempt
                && matches!(
                    RefusalKind::of(&answer),
                    Some(RefusalKind::NotMaster | RefusalKind::TooFewInSync)
                )
        };
        if must_retry {
            to_retry.push(request);
            continue;
        }
        if is_send(&request) {
            // This send has its final answer, so refuse the earlier sends that await a retry. They would be stored
            // after it, out of order.
            refuse(to_retry.extract_if(.., |earlier| is_send(earlier)), answers);
        }
        answers.answers_to(request.code);
        answers.answer(request.id(), answer.with_ext(FORWARDED, "true"));
    }
    to_retry
}
