//! Classifies a client's frames. Each request goes to the master, a filter server or the name servers, or is refused.

use bytes::Bytes;
use minimq_protocol::code::traits::{Trait, untruncated_code};
use minimq_protocol::code::{request, response};
use minimq_protocol::gateway::CLIENT_ADDRESS_FIELD;
use minimq_protocol::header::{PullMessageRequest, SDK_PEER};
use minimq_protocol::message::sys_flag::pull as pull_flag;
use minimq_protocol::refusal::{FORWARDED, RefusalKind};
use minimq_protocol::wire::command::UsualSend;
use minimq_protocol::wire::frame;
use minimq_protocol::{Command, FrameError, RequestId};

/// The header fields with which a server acts on behalf of a client. A client must not send these fields, because a
/// broker might trust them in a request from the gateway's address.
const SERVER_ONLY_FIELDS: [&str; 3] = [SDK_PEER, CLIENT_ADDRESS_FIELD, FORWARDED];

#[derive(Clone, Debug)]
pub(super) struct Refusal {
    pub(super) code: i32,
    pub(super) remark: String,
    kind: Option<RefusalKind>,
}

impl Refusal {
    pub(super) fn new(code: i32, remark: impl Into<String>) -> Self {
        Self {
            code,
            remark: remark.into(),
            kind: None,
        }
    }

    /// A permanent failure, which an operator has to fix.
    pub(super) fn error(remark: impl Into<String>) -> Self {
        Self::new(response::SYSTEM_ERROR, remark)
    }

    /// A temporary failure, which clients retry.
    pub(super) fn unavailable(remark: impl Into<String>) -> Self {
        Self::new(response::SERVICE_NOT_AVAILABLE, remark)
    }

    pub(super) fn stopping() -> Self {
        Self {
            kind: Some(RefusalKind::Stopping),
            ..Self::unavailable("the gateway is stopping")
        }
    }

    /// Refuses something that is allowed only on a direct connection to a server.
    pub(super) fn needs_internal_address(what: &str) -> Self {
        Self::new(
            response::NO_PERMISSION,
            format!(
                "{what} does not pass the proxy's port: it needs the inner address of a name server or broker"
            ),
        )
    }

    pub(super) fn to_answer(&self, id: RequestId) -> Command {
        Command::response(id, self.code)
            .with_remark(&self.remark)
            .with_refusal_kind(self.kind)
    }
}

/// What the gateway remembers of a request until it is answered.
#[derive(Clone, Copy, Debug)]
pub(super) struct Request {
    pub(super) id: RequestId,
    pub(super) code: i32,
}

impl Request {
    pub(super) fn of(command: &Command) -> Self {
        Self {
            id: command.id(),
            code: untruncated_code(command),
        }
    }

    pub(super) fn name(self) -> &'static str {
        request::name(self.code).unwrap_or_default()
    }

    pub(super) fn is_long_poll(self) -> bool {
        Trait::LongPoll.applies_to(self.code)
    }

    /// Whether the gateway may answer this request with an error. A refused offset query is left unanswered, because
    /// RocketMQ's consumer reads any error as "no offset stored", and skips to the end of the queue.
    pub(super) fn should_send_refusal(self) -> bool {
        !self.id.oneway && self.code != request::QUERY_CONSUMER_OFFSET
    }
}

/// Where a request goes, unless the client has selected a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Destination {
    Master,
    FilterServer,
    NameServers,
    /// The request concerns one particular server, and the client has selected none.
    Ambiguous,
}

pub(super) enum ClientFrame {
    Request(Request, Destination),
    Forbidden(Request, Refusal),
    /// The client's answer to a request from the broker.
    Response,
}

/// Decides what to do with a client's frame. Uses the same parsers as the servers, so that a crafted frame cannot pass
/// the checks here and be read differently there.
pub(super) fn classify(frame: &Bytes) -> Result<ClientFrame, FrameError> {
    // Fast path: a send with the usual JSON header needs no full parse.
    if let Some(UsualSend { id, code, .. }) = UsualSend::read(frame) {
        return Ok(ClientFrame::Request(
            Request { id, code },
            Destination::Master,
        ));
    }
    let command = frame::parse(frame.clone())?;
    if command.is_response() {
        return Ok(ClientFrame::Response);
    }
    let request = Request::of(&command);
    Ok(match check_allowed(request, &command) {
        Ok(()) => ClientFrame::Request(request, destination(request.code, &command)),
        Err(refusal) => ClientFrame::Forbidden(request, refusal),
    })
}

fn check_allowed(request: Request, command: &Command) -> Result<(), Refusal> {
    // Refuse unknown codes, because a later release may use them for server-only requests.
    if request::name(request.code).is_none() {
        let remark = format!(" request type {} not supported", request.code);
        return Err(Refusal::new(response::REQUEST_CODE_NOT_SUPPORTED, remark));
    }
    if request.code == request::SELECT_SERVER {
        return Err(Refusal::error(
            "only the first request of a connection can select a server",
        ));
    }
    if Trait::ServersOnly.applies_to(request.code) {
        return Err(Refusal::needs_internal_address(request.name()));
    }
    match command
        .ext
        .iter()
        .find(|(name, _)| SERVER_ONLY_FIELDS.contains(name))
    {
        Some((name, _)) => Err(Refusal::needs_internal_address(&format!(
            "a request with the field {name}"
        ))),
        None => Ok(()),
    }
}

fn destination(code: i32, command: &Command) -> Destination {
    let is_filtered_pull = matches!(code, request::PULL_MESSAGE | request::LITE_PULL_MESSAGE)
        && command
            .header::<PullMessageRequest<'_>>()
            .is_ok_and(|pull| pull_flag::has(pull.sys_flag, pull_flag::CLASS_FILTER));
    if is_filtered_pull || Trait::ToFilterServer.applies_to(code) {
        Destination::FilterServer
    } else if Trait::ToNameServer.applies_to(code) {
        Destination::NameServers
    } else if Trait::ToSelectedServer.applies_to(code) {
        Destination::Ambiguous
    } else {
        Destination::Master
    }
}
