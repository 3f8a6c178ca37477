//! A former master passes requests on to its successor. Stock clients ask for routes only every 30 s, and would fail until then.
//! While the handover lasts, it holds their requests. In an elected set every slave does so, also after a restart.

use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::internal::request_traits::Trait;
use minimq_protocol::refusal::{FORWARDED, RefusalKind};
use minimq_remoting::internal::source_of;
use minimq_remoting::{Answers, Connection};

use super::client_fields::{Signing, for_master};
use crate::base::{Refusal, boot_time};
use crate::services::Broker;

/// After so many holds a handover has failed. Requests are then refused at once, so that producers have time for another broker.
const HOLDS_PER_HANDOVER: u32 = 2;
const RETRY: Duration = Duration::from_millis(20);
const CONNECT: Duration = Duration::from_millis(500);
/// How long the successor may take. It may have to wait for its slaves.
const ANSWER: Duration = Duration::from_secs(5);

/// The requests of one read that are passed on.
#[derive(Debug)]
pub(crate) struct Forwarded {
    /// When the connection was opened.
    opened: Duration,
    requests: Vec<Command>,
}

impl Forwarded {
    pub(crate) fn new() -> Self {
        Self {
            opened: boot_time(),
            requests: Vec::new(),
        }
    }

    /// Whether the requests of this connection are passed on. With configured roles, a connection that was opened after the
    /// handover is refused: that is how a script sees that the handover is complete.
    pub(crate) fn is_open(&self, broker: &Broker) -> bool {
        let is_meant = |since| self.opened <= since || broker.role.uses_elections();
        (broker.forwarding.open_since().is_some_and(is_meant) || is_elected_slave(broker))
            && !broker.stopping.is_cancelled()
    }

    pub(crate) fn push(&mut self, request: Command) {
        self.requests.push(request);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Passes the requests on in their order, and answers them. The connection is not read meanwhile.
    ///
    /// Returns the queries for offsets that the master has not answered. They must not be refused: a stock consumer takes any refusal
    /// for "no offset", and skips to the end of the queue.
    pub(crate) async fn pass_on(
        &mut self,
        broker: &Broker,
        answers: &mut Answers<'_>,
    ) -> Vec<Command> {
        let mut left = std::mem::take(&mut self.requests);
        // Two former masters must not pass a request back and forth.
        let again: Vec<Command> = left
            .extract_if(.., |request| was_forwarded(request))
            .collect();
        let since = broker.forwarding.last_since();
        let hold = broker.timings.hold;
        let mut until = boot_time() + hold;
        if !is_elected_slave(broker) {
            until = until.min(since + hold * HOLDS_PER_HANDOVER);
        }
        while !left.is_empty() {
            let is_last = boot_time() >= until || broker.stopping.is_cancelled();
            if let Some(master) = master_of(broker).await {
                let later = left.split_off(if is_last {
                    left.len()
                } else {
                    count_up_to_removal(&left)
                });
                let signing = Signing {
                    has_account: broker.account.is_some(),
                    master_knows_fields: broker.master.authorizing_address().is_some(),
                };
                left = call_all(&master, signing, left, is_last, answers).await;
                broker.forwarding.record_use(Duration::ZERO);
                let is_through = left.is_empty();
                left.extend(later);
                if is_through {
                    continue;
                }
            }
            if is_last || left.is_empty() {
                break;
            }
            tokio::time::sleep(RETRY).await;
        }
        left.extend(again);
        refuse(
            left.extract_if(.., |request| !is_offset_query(request)),
            answers,
        );
        left
    }
}

/// Whether a slave may answer a deletion with success and leave it to its master, for tools that ask every member of a set. It
/// must not if the sender may take it for the master, and so asks nobody else.
pub(crate) fn may_leave_to_master(broker: &Broker) -> bool {
    !broker.role.uses_elections()
        && broker.forwarding.open_since().is_none()
        && !*broker.master.watch_unreachable().borrow()
}

/// Whether this is a slave whose elected master takes its requests, or is expected to soon.
fn is_elected_slave(broker: &Broker) -> bool {
    broker.config.get().is_slave()
        && broker.role.uses_elections()
        && !broker.master.trusts_slaves()
        && broker.master.unreachable_for() < broker.timings.hold * HOLDS_PER_HANDOVER
}

/// How many requests may be passed on together. If a recall had to be tried again, it would undo the sends behind it.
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

/// The field is empty, so `contains` would not find it in a binary header.
fn was_forwarded(request: &Command) -> bool {
    request.ext.iter().any(|(key, _)| key == FORWARDED)
}

fn is_send(request: &Command) -> bool {
    !Trait::Forwarded.applies_to(request.code)
}

fn is_offset_query(request: &Command) -> bool {
    request.code == request::QUERY_CONSUMER_OFFSET
}

/// A connection to the master. That is this broker again if the handover was called off.
async fn master_of(broker: &Broker) -> Option<Connection> {
    let address = match (
        broker.config.get().is_slave(),
        broker.forwarding.open_since(),
    ) {
        (true, Some(_)) => broker.master.places()?.clients,
        // The users of a slave may be out of date.
        (true, None) => broker.master.authorizing_address()?,
        (false, None) => broker.identity.address.clone(),
        (false, Some(_)) => return None,
    };
    tokio::time::timeout(CONNECT, broker.client.connect(&address))
        .await
        .ok()?
        .ok()
}

/// Returns the requests that the master has not taken yet.
async fn call_all(
    master: &Connection,
    signing: Signing,
    requests: Vec<Command>,
    is_last: bool,
    answers: &mut Answers<'_>,
) -> Vec<Command> {
    let source = source_of(answers.connection());
    let call = |request| master.start_call(for_master(request, source, signing), ANSWER);
    let calls: Vec<_> = requests.iter().map(call).collect();
    let mut left = Vec::new();
    for (request, call) in requests.into_iter().zip(calls) {
        let Ok(call) = call else {
            left.push(request);
            continue;
        };
        let unknown = |error| {
            Refusal::error(format!(
                "the request was passed on to the new master, which did not answer: {error}"
            ))
        };
        let answer = call.await.map_or_else(
            |error| unknown(error).to_answer(request.id()),
            |answer| *answer,
        );
        let is_left = if is_offset_query(&request) {
            // A successor that still refuses commits answers queries, which would overtake them.
            !left.is_empty()
                || !matches!(answer.code, response::SUCCESS | response::QUERY_NOT_FOUND)
        } else {
            !is_last
                && matches!(
                    RefusalKind::of(&answer),
                    Some(RefusalKind::NotMaster | RefusalKind::TooFewInSync)
                )
        };
        if is_left {
            left.push(request);
            continue;
        }
        if is_send(&request) {
            // A retry would be stored behind this one.
            refuse(left.extract_if(.., |earlier| is_send(earlier)), answers);
        }
        answers.answers_to(request.code);
        answers.answer(request.id(), answer.with_ext(FORWARDED, "true"));
    }
    left
}
