//! Checks access, and dispatches the requests of consumers.

use std::sync::Arc;

use minimq_common::acl::{AccessLevel, Denied, Request, Rights, ViaGateway, reload_changed_users};
use minimq_common::monitoring::Monitored;
use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_remoting::{Answers, CloseReason, Connection, Service};
use tokio_util::sync::CancellationToken;

use crate::registration::Admission;
use crate::state::{LACKS_ACCESS_CONTROL, State};
use crate::{pull, upload};

/// The request codes for which [`check_access`] checks the caller's rights. With access control, no other code is
/// served.
const ACCESS_CHECKED_CODES: [i32; 4] = [
    request::PULL_MESSAGE,
    request::LITE_PULL_MESSAGE,
    request::REGISTER_MESSAGE_FILTER_CLASS,
    request::GET_FILTER_STATS,
];

pub(crate) struct Handler(pub(crate) Arc<State>);

impl Service for Handler {
    /// Cancelled when the connection closes, which ends its pulls.
    type Session = CancellationToken;

    fn open(&self, _connection: &Connection) -> CancellationToken {
        CancellationToken::new()
    }

    fn request(
        &self,
        disconnected: &mut CancellationToken,
        command: Command,
        answers: &mut Answers<'_>,
    ) {
        let state = &self.0;
        let lacks_access_control = state.lacks_access_control();
        // The statistics are still answered, without filters, because they tell `cluster health` of this problem.
        if lacks_access_control && command.code != request::GET_FILTER_STATS {
            return answers.refuse(command.id(), response::NO_PERMISSION, LACKS_ACCESS_CONTROL);
        }
        // This server may be relying on a firewall, which the gateway bypasses.
        let is_from_gateway = answers.connection().source().gateway_client.is_some();
        if is_from_gateway
            && state.access.is_none()
            && state.registration.admission() != Admission::Anybody
        {
            let remark = "this filter server has no access control, and its broker may have: turn that on, or use its \
                          inner address";
            return answers.refuse(command.id(), response::NO_PERMISSION, remark);
        }
        let rights = match check_access(state, &command, answers.connection()) {
            Ok(rights) => rights,
            Err(denied) => return answers.refuse(command.id(), denied.code(), &denied.remark()),
        };
        if state.access.is_some() && !ACCESS_CHECKED_CODES.contains(&command.code) {
            return not_supported(&command, answers);
        }
        match command.code {
            request::PULL_MESSAGE | request::LITE_PULL_MESSAGE => {
                pull::pull(state, disconnected, rights, &command, answers)
            }
            request::REGISTER_MESSAGE_FILTER_CLASS => upload::upload(state, &command, answers),
            request::GET_FILTER_STATS => {
                let mut stats = state.statistics();
                // Show only filters whose group and topic the caller may read, because a filter's last error may quote
                // a message.
                stats.filters.retain(|filter| {
                    !lacks_access_control
                        && rights.may_list(
                            AccessLevel::Read.on_both(&filter.consumer_group, &filter.topic),
                        )
                });
                let mut answer =
                    Command::response_to(&command, response::SUCCESS).with_body(stats.to_wire());
                for (name, value) in state.problems().to_fields() {
                    answer.ext.push(name, &value);
                }
                answers.answer(command.id(), answer);
            }
            _ => not_supported(&command, answers),
        }
    }

    fn closed(
        &self,
        disconnected: CancellationToken,
        connection: &Connection,
        _reason: &CloseReason,
    ) {
        disconnected.cancel();
        self.0.registry.lock().connection_closed(connection.id());
    }
}

pub(crate) fn not_supported(command: &Command, answers: &mut Answers<'_>) {
    let remark = format!(" request type {} not supported", command.code);
    answers.refuse(command.id(), response::REQUEST_CODE_NOT_SUPPORTED, &remark);
}

/// Authenticates the sender, and checks its rights on the topics and groups in the request.
fn check_access(
    state: &State,
    command: &Command,
    connection: &Connection,
) -> Result<Rights, Denied> {
    let Some(access) = &state.access else {
        return Ok(Rights::UNLIMITED);
    };
    // This server reads the users file that the broker writes. Check it for changes on every request, so that a
    // revocation applies here as soon as the broker has confirmed it.
    reload_changed_users(access);
    let source = connection.source();
    let request = Request {
        code: command.code,
        fields: || command.ext.iter(),
        body: &command.body,
        peer: source.peer,
    };
    let caller = access.identify_via(&request, source.gateway_client)?;
    let rights = Rights::of(access, caller);
    if ACCESS_CHECKED_CODES.contains(&command.code) {
        rights.require_named(command)?;
    }
    Ok(rights)
}
