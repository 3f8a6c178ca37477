//! Recognizes the errors with which a RocketMQ server, or an older mini-MQ one, answers a request that it does not
//! support.

use minimq_client::Error;
use minimq_protocol::Command;
use minimq_protocol::code::response;

use crate::failure::cause::is_denied;

/// Whether the server does not know the request code.
pub(crate) fn is_unsupported_request(error: &Error) -> bool {
    error.code() == Some(response::REQUEST_CODE_NOT_SUPPORTED)
}

/// For a request that any account may send: whether the error may mean that the broker does not support it. A denial
/// counts, because access control lets only admins send unknown requests.
pub(super) fn may_be_unsupported(error: &Error) -> bool {
    is_unsupported_request(error) || is_denied(error)
}

pub(super) fn refusal(addr: &str, answer: &Command) -> Error {
    Error::Refused {
        addr: addr.to_owned(),
        code: answer.code,
        remark: answer.remark().to_owned(),
    }
}
