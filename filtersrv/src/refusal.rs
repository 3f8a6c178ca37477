//! Refusals that tell our client what to do next.

use minimq_protocol::Command;
use minimq_protocol::code::response;
use minimq_protocol::refusal::{FIELD, RefusalKind};
use minimq_remoting::Responder;

/// Answers `SYSTEM_ERROR`, as RocketMQ's filter server does for any reason.
pub(crate) fn refuse(responder: Responder, remark: String, kind: Option<RefusalKind>) {
    let mut answer =
        Command::response(responder.request(), response::SYSTEM_ERROR).with_remark(remark);
    if let Some(kind) = kind {
        answer.ext.push(FIELD, kind.name());
    }
    responder.respond(answer);
}
