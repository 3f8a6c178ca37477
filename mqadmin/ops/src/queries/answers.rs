//! Interprets the error responses of servers.

use minimq_client::{Error, RefusalKind};
use minimq_protocol::Command;
use minimq_protocol::code::response;

use crate::failure::cause::is_denied;

pub fn is_unsupported_request(error: &Error) -> bool {
    error.code() == Some(response::REQUEST_CODE_NOT_SUPPORTED)
}

/// Use this only for requests that every account may send. A broker requires admin rights for a request code that it
/// does not know, so other accounts get "access denied" instead of "not supported".
pub fn may_be_unsupported(error: &Error) -> bool {
    is_unsupported_request(error) || is_denied(error)
}

pub(super) fn refusal(addr: &str, answer: &Command) -> Error {
    Error::Refused {
        addr: addr.to_owned(),
        code: answer.code,
        remark: answer.remark().to_owned(),
        kind: RefusalKind::of(answer),
    }
}
