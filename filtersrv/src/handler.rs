//! Handles requests: checks access, then calls the function for the request code.

use std::sync::Arc;

use minimq_common::acl::Request;
use minimq_common::acl::internal::{AccessLevel, Denied, Rights, ViaGateway, reload_changed_users};
use minimq_common::monitoring::Monitored;
use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_remoting::internal::source_of;
use minimq_remoting::{Answers, CloseReason, Connection, Service};
use tokio_util::sync::CancellationToken;

use crate::state::State;
use crate::{pull, upload};

/// The codes whose rights [`check_access`] checks. With access control, no other code is served.
const DECLARED: [i32; 4] = [
    request::PULL_MESSAGE,
    request::LITE_PULL_MESSAGE,
    request::REGISTER_MESSAGE_FILTER_CLASS,
    request::GET_FILTER_STATS,
];

/// Passes requests of connections to the filter server.
pub(crate) struct Handler(pub(crate) Arc<State>);

impl Service for Handler {
    type Session = CancellationToken;

    fn open(&self, _connection: &Connection) -> CancellationToken {
        CancellationToken::new()
    }

    fn request(&self, gone: &mut CancellationToken, command: Command, answers: &mut Answers<'_>) {
        let state = &self.0;
        let is_from_gateway = source_of(answers.connection()).gateway_client.is_some();
        if is_from_gateway && state.access.is_none() && !state.registration.broker_admits_anybody()
        {
            let remark = "unlike its broker, this filter server has no access control: turn that on, or use its inner address";
            return answers.refuse(command.id(), response::NO_PERMISSION, remark);
        }
        let rights = match check_access(state, &command, answers.connection()) {
            Ok(rights) => rights,
            Err(denied) => return answers.refuse(command.id(), denied.code(), &denied.remark()),
        };
        if state.access.is_some() && !DECLARED.contains(&command.code) {
            return not_supported(&command, answers);
        }
        match command.code {
            request::PULL_MESSAGE | request::LITE_PULL_MESSAGE => {
                pull::pull(state, gone, rights, &command, answers)
            }
            request::REGISTER_MESSAGE_FILTER_CLASS => upload::upload(state, &command, answers),
            request::GET_FILTER_STATS => {
                let mut figures = state.statistics();
                // The last error of a filter may quote a message.
                figures.filters.retain(|one| {
                    rights.may_list(AccessLevel::Read.on_both(&one.consumer_group, &one.topic))
                });
                let mut answer =
                    Command::response_to(&command, response::SUCCESS).with_body(figures.to_wire());
                for (name, value) in state.problems().to_fields() {
                    answer.ext.push(name, &value);
                }
                answers.answer(command.id(), answer);
            }
            _ => not_supported(&command, answers),
        }
    }

    fn closed(&self, gone: CancellationToken, connection: &Connection, _reason: &CloseReason) {
        gone.cancel();
        self.0.registry.lock().connection_closed(connection.id());
    }
}

pub(crate) fn not_supported(command: &Command, answers: &mut Answers<'_>) {
    let remark = format!(" request type {} not supported", command.code);
    answers.refuse(command.id(), response::REQUEST_CODE_NOT_SUPPORTED, &remark);
}

/// The rights of a request's sender, if it has those on all that the request names.
fn check_access(
    state: &State,
    command: &Command,
    connection: &Connection,
) -> Result<Rights, Denied> {
    let Some(access) = &state.access else {
        return Ok(Rights::UNLIMITED);
    };
    // A change counts as soon as the broker has confirmed it. A reload only before refusals would miss a withdrawn right.
    reload_changed_users(access);
    let source = source_of(connection);
    let request = Request {
        code: command.code,
        fields: || command.ext.iter(),
        body: &command.body,
        peer: source.peer,
    };
    let caller = access.identify_via(&request, source.gateway_client)?;
    let rights = Rights::of(access, caller);
    if DECLARED.contains(&command.code) {
        rights.require_named(command)?;
    }
    Ok(rights)
}
