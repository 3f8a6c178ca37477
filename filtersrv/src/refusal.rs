//! Refusals that tell our client what to do next.

use minimq_protocol::Command;
use minimq_protocol::code::response;
use minimq_protocol::refusal::RefusalKind;
use minimq_remoting::Responder;

/// Answers `SYSTEM_ERROR`, as RocketMQ's filter server does for any reason.
pub(crate) fn refuse(responder: Responder, remark: String, kind: Option<RefusalKind>) {
    let answer = Command::response(responder.request(), response::SYSTEM_ERROR);
    responder.respond(answer.with_remark(remark).with_refusal_kind(kind));
}
