//! What a broker answers while it has not caught up with the catalog, or has to join it.

use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::acl_signature::ACCESS_KEY;
use minimq_protocol::code::request;
use minimq_protocol::internal::gateway::Source;
use minimq_protocol::internal::request_traits::Trait;
use minimq_remoting::{Answers, CloseReason};

use crate::log::Phase;
use crate::services::Broker;

use super::access;

/// How long requests wait for the broker to catch up. One may wait twice, because its connection is not read meanwhile, and a proxy
/// allows a receive to be only 1 s late.
pub(super) const HOLD: Duration = Duration::from_millis(400);

/// Whether a request is served in any phase, because a set needs it to catch up, or an operator to see why it does not.
/// Administrators wait like everybody else, since the catalog may have deleted them.
pub(super) fn is_exempt(broker: &Broker, command: &Command) -> bool {
    let own = broker.account.as_ref().map(|account| account.access_key());
    let is_from_set = broker.access.is_none() || command.ext.get(ACCESS_KEY) == own;
    Trait::ServedEarly.applies_to(command.code)
        || is_from_set && Trait::ServedEarlyToSet.applies_to(command.code)
}

/// Whether a request that has waited is served.
pub(super) fn admits(broker: &Broker, source: Source, command: &Command) -> bool {
    match broker.log.catch_up.state().phase {
        Phase::Current | Phase::Stale => true,
        // A set may need another master before it can catch up. The wait has given it time to get the catalog's users.
        Phase::Waiting => matches!(command.code, request::ELECT_MASTER | request::HAND_OVER),
        Phase::AdminsOnly => {
            // Without access control everybody is an admin.
            !Trait::Traffic.applies_to(command.code)
                && access::check(broker, source, command).is_ok_and(|rights| rights.is_admin())
        }
    }
}

/// A query for an offset gets no answer, and its connection ends. A stock consumer then asks again, whereas it would take any refusal
/// for "no offset", and skip to the end of the queue.
pub(super) fn refuse(broker: &Broker, command: &Command, answers: &mut Answers<'_>) {
    if command.code == request::QUERY_CONSUMER_OFFSET {
        let reason = CloseReason::Requested("the broker does not follow the catalog yet");
        answers.connection().close(reason);
    } else {
        let id = command.id();
        answers.answer(id, broker.catalog.refusal().to_answer(id));
    }
}
