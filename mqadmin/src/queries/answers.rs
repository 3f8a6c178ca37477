//! Tells the answers of RocketMQ's servers from those of mini-MQ.

use minimq_client::Error;
use minimq_protocol::Command;
use minimq_protocol::code::response;

use crate::failure::cause::is_denied;

/// Whether the error means that the broker does not know the request, because it is not one of mini-MQ.
pub(crate) fn is_foreign(error: &Error) -> bool {
    error.code() == Some(response::REQUEST_CODE_NOT_SUPPORTED)
}

/// Whether the broker may not know a request that any account may send. With access control, only admins may send unknown requests.
pub(super) fn may_be_unknown(error: &Error) -> bool {
    is_foreign(error) || is_denied(error)
}

pub(super) fn refusal(addr: &str, answer: &Command) -> Error {
    Error::Refused {
        addr: addr.to_owned(),
        code: answer.code,
        remark: answer.remark().to_owned(),
    }
}
