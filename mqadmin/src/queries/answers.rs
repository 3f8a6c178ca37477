//! Tells the answers of RocketMQ's servers from those of mini-MQ.

use minimq_client::Error;
use minimq_protocol::code::response;

/// Whether the error means that the broker does not know the request, because it is not one of mini-MQ.
pub(crate) fn is_foreign(error: &Error) -> bool {
    error.code() == Some(response::REQUEST_CODE_NOT_SUPPORTED)
}
