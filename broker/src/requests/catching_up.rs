//! Decides which requests a broker serves before its set has joined the catalog, or while its copy of the catalog may
//! be outdated. That copy includes the users.
//!
//! Exempt requests are served at once. All others wait briefly for the broker to catch up, and are then admitted or
//! refused.

use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::code::traits::Trait;
use minimq_protocol::gateway::Source;
use minimq_protocol::wire::signature::ACCESS_KEY;
use minimq_remoting::Answers;

use super::{access, offsets};
use crate::log::Phase;
use crate::services::Broker;

/// How long a request waits for the broker to catch up. Its connection is not read meanwhile, so the next request may
/// wait twice this time. The doubled time must stay below 1 s, because the gRPC proxy gives up on a receive 1 s after
/// the receive's poll time.
pub(super) const CATCH_UP_WAIT: Duration = Duration::from_millis(400);

/// Whether a request is served without waiting. The exempt requests are those that master and slaves need in order to
/// catch up, and those that an operator needs for diagnosis. An admin is not exempt, since the catalog may have deleted
/// that user.
pub(super) fn is_exempt(broker: &Broker, command: &Command) -> bool {
    let broker_account = broker.account.as_ref().map(|account| account.access_key());
    // A master and its slaves recognise each other by signing with the same account.
    let is_from_own_broker_set =
        broker.access.is_none() || command.ext.get(ACCESS_KEY) == broker_account;
    Trait::ServedEarly.applies_to(command.code)
        || is_from_own_broker_set && Trait::ServedEarlyToSet.applies_to(command.code)
}

pub(super) fn is_admitted_after_wait(broker: &Broker, source: Source, command: &Command) -> bool {
    // The requests of producers and consumers are recognised by their code and not by the sender's rights, because
    // without access control everybody is an admin.
    let is_traffic = Trait::Traffic.applies_to(command.code);
    match broker.log.catch_up.state().phase {
        // `Stale`: the broker serves with an unverified copy of the catalog.
        Phase::Current | Phase::Stale => !(is_traffic && broker.log.catch_up.is_fenced()),
        // Allow only changes of master, since the broker may need a new master in order to catch up. Even these
        // requests wait first, so that the broker has time to fetch the current users.
        Phase::Waiting => matches!(command.code, request::ELECT_MASTER | request::HAND_OVER),
        // The set has not joined the catalog yet.
        Phase::AdminsOnly => {
            !is_traffic
                && access::check(broker, source, command).is_ok_and(|rights| rights.is_admin())
        }
    }
}

pub(super) fn refuse(broker: &Broker, command: &Command, answers: &mut Answers<'_>) {
    if command.code == request::QUERY_CONSUMER_OFFSET {
        // This closes the connection, because RocketMQ's consumer would take an error to mean "no offset".
        offsets::refuse_query(
            answers.connection(),
            "the broker does not follow the catalog yet",
        );
    } else {
        let id = command.id();
        answers.answer(id, broker.catalog.refusal().to_answer(id));
    }
}
