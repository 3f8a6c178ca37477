//! The status codes of RocketMQ's gRPC protocol, the proxy's error type `Refusal`, and the mapping from a broker's
//! remoting errors to a status code and a retry policy.

use minimq_protocol::Command;
use minimq_protocol::code::response;
use minimq_protocol::header::POLLING_FULL;
use minimq_protocol::refusal::RefusalKind;
use minimq_protocol::remark::{Mistake, Remark};
use minimq_remoting::{CallError, SendError};

use crate::wire::{Outcome, Status};

/// The codes that the proxy uses.
pub mod code {
    pub const OK: i32 = 20000;
    pub const MULTIPLE_RESULTS: i32 = 30000;
    pub const BAD_REQUEST: i32 = 40000;
    pub const ILLEGAL_ACCESS_POINT: i32 = 40001;
    pub const ILLEGAL_TOPIC: i32 = 40002;
    pub const ILLEGAL_CONSUMER_GROUP: i32 = 40003;
    pub const ILLEGAL_MESSAGE_TAG: i32 = 40004;
    pub const ILLEGAL_MESSAGE_KEY: i32 = 40005;
    pub const ILLEGAL_MESSAGE_GROUP: i32 = 40006;
    pub const ILLEGAL_MESSAGE_PROPERTY_KEY: i32 = 40007;
    pub const INVALID_TRANSACTION_ID: i32 = 40008;
    pub const ILLEGAL_MESSAGE_ID: i32 = 40009;
    pub const ILLEGAL_FILTER_EXPRESSION: i32 = 40010;
    pub const ILLEGAL_INVISIBLE_TIME: i32 = 40011;
    pub const ILLEGAL_DELIVERY_TIME: i32 = 40012;
    pub const INVALID_RECEIPT_HANDLE: i32 = 40013;
    pub const MESSAGE_PROPERTY_CONFLICT_WITH_TYPE: i32 = 40014;
    pub const MESSAGE_CORRUPTED: i32 = 40016;
    pub const CLIENT_ID_REQUIRED: i32 = 40017;
    pub const UNAUTHORIZED: i32 = 40100;
    pub const FORBIDDEN: i32 = 40300;
    pub const MESSAGE_NOT_FOUND: i32 = 40401;
    pub const TOPIC_NOT_FOUND: i32 = 40402;
    pub const CONSUMER_GROUP_NOT_FOUND: i32 = 40403;
    pub const PAYLOAD_TOO_LARGE: i32 = 41300;
    pub const MESSAGE_BODY_TOO_LARGE: i32 = 41301;
    pub const MESSAGE_BODY_EMPTY: i32 = 41302;
    pub const TOO_MANY_REQUESTS: i32 = 42900;
    pub const MESSAGE_PROPERTIES_TOO_LARGE: i32 = 43101;
    pub const INTERNAL_SERVER_ERROR: i32 = 50001;
    pub const HA_NOT_AVAILABLE: i32 = 50002;
    pub const NOT_IMPLEMENTED: i32 = 50100;
    pub const PROXY_TIMEOUT: i32 = 50400;
    pub const MASTER_PERSISTENCE_TIMEOUT: i32 = 50401;
    pub const SLAVE_PERSISTENCE_TIMEOUT: i32 = 50402;
}

/// Error texts are truncated to this length, because they may quote the request, and are sent even to a client that has
/// used up its memory budget.
const MAX_REASON_BYTES: usize = 2048;

/// Whether the proxy may repeat a request that has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retry {
    /// The request would fail again.
    No,
    /// The request had no effect, and another broker may accept it.
    Elsewhere,
    /// The request had no effect, and may succeed soon, for example at a new master.
    Soon,
    /// Like `Soon`, but the request may already have taken effect.
    OutcomeUnknown,
}

#[derive(Clone, Debug)]
pub(crate) struct Refusal {
    pub(crate) code: i32,
    pub(crate) message: String,
    pub(crate) retry: Retry,
    /// The remoting result code, if a broker has sent this refusal.
    pub(crate) broker_code: Option<i32>,
    /// The cause, if a broker has named one.
    pub(crate) kind: Option<RefusalKind>,
}

pub(crate) type Result<T> = std::result::Result<T, Refusal>;

impl Refusal {
    pub(crate) fn new(code: i32, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
            retry: Retry::No,
            broker_code: None,
            kind: None,
        }
    }

    /// For a temporary failure, such as a broker without a master.
    pub(crate) fn transient(message: impl Into<String>) -> Self {
        Self {
            retry: Retry::Soon,
            ..Self::new(code::INTERNAL_SERVER_ERROR, message)
        }
    }

    pub(crate) fn damaged_answer(broker: &str, error: &dyn std::fmt::Display) -> Self {
        let reason = format!("the answer of broker {broker} is damaged: {error}");
        Self::new(code::INTERNAL_SERVER_ERROR, reason)
    }

    pub(crate) fn is_transient(&self) -> bool {
        matches!(self.retry, Retry::Soon | Retry::OutcomeUnknown)
    }

    /// Whether a send may have stored its messages although it has failed with this refusal.
    pub(crate) fn may_have_stored(&self) -> bool {
        match (self.broker_code, self.kind) {
            _ if self.retry == Retry::OutcomeUnknown => true,
            // The master has the messages, but its disk or its slaves have not confirmed them.
            (
                Some(
                    response::FLUSH_DISK_TIMEOUT
                    | response::FLUSH_SLAVE_TIMEOUT
                    | response::SLAVE_NOT_AVAILABLE,
                ),
                _,
            ) => true,
            (_, Some(kind)) => kind == RefusalKind::StoreFailed,
            // A broker may answer with these two codes after it has stored the messages but could not confirm them.
            // Access control also refuses with `SYSTEM_ERROR`, but then nothing is stored.
            (Some(response::SYSTEM_ERROR | response::SYSTEM_BUSY), None) => {
                self.code != code::UNAUTHORIZED
            }
            _ => false,
        }
    }

    pub(crate) fn reason(&self) -> &str {
        &self.message[..self.message.floor_char_boundary(MAX_REASON_BYTES)]
    }

    /// Whether the cause may be a stale route rather than a broker failure.
    pub(crate) fn suggests_stale_route(&self) -> bool {
        matches!(self.code, code::TOPIC_NOT_FOUND | code::FORBIDDEN)
    }

    pub(crate) fn status(&self) -> Option<Status> {
        Some(Status {
            code: self.code,
            message: self.reason().to_owned(),
        })
    }
}

impl From<CallError> for Refusal {
    fn from(error: CallError) -> Self {
        let (code, retry) = match &error {
            CallError::Timeout { .. } => (code::PROXY_TIMEOUT, Retry::OutcomeUnknown),
            CallError::Send(SendError::TooLong { .. }) => (code::PAYLOAD_TOO_LARGE, Retry::No),
            CallError::Send(SendError::Closed { .. }) => {
                (code::INTERNAL_SERVER_ERROR, Retry::OutcomeUnknown)
            }
            CallError::Send(_) | CallError::TooMany { .. } => {
                (code::TOO_MANY_REQUESTS, Retry::Elsewhere)
            }
            _ => (code::INTERNAL_SERVER_ERROR, Retry::Soon),
        };
        Self {
            retry,
            ..Self::new(code, error.to_string())
        }
    }
}

pub(crate) fn check_answer(answer: Command) -> Result<Command> {
    if answer.code == response::SUCCESS {
        return Ok(answer);
    }
    let remark = Remark::parse(answer.remark());
    let (code, retry) = match answer.code {
        _ if remark.is_acl_exception() => (code::UNAUTHORIZED, Retry::No),
        response::SYSTEM_BUSY | POLLING_FULL => (code::TOO_MANY_REQUESTS, Retry::Elsewhere),
        // Leave the retry to the SDK: it backs off on this code, and then tries the next queue.
        response::FLOW_CONTROL => (code::TOO_MANY_REQUESTS, Retry::No),
        response::REQUEST_CODE_NOT_SUPPORTED => (code::NOT_IMPLEMENTED, Retry::No),
        response::FLUSH_DISK_TIMEOUT => (code::MASTER_PERSISTENCE_TIMEOUT, Retry::No),
        response::SLAVE_NOT_AVAILABLE => (code::HA_NOT_AVAILABLE, Retry::No),
        response::FLUSH_SLAVE_TIMEOUT => (code::SLAVE_PERSISTENCE_TIMEOUT, Retry::No),
        other if remark.mistake(other) == Some(Mistake::DeliveryTime) => {
            (code::ILLEGAL_DELIVERY_TIME, Retry::No)
        }
        response::MESSAGE_ILLEGAL | response::INVALID_PARAMETER | response::ILLEGAL_OPERATION => {
            (code::BAD_REQUEST, Retry::No)
        }
        response::SERVICE_NOT_AVAILABLE => (code::INTERNAL_SERVER_ERROR, Retry::Elsewhere),
        response::NO_PERMISSION => (code::FORBIDDEN, Retry::Elsewhere),
        // The route that named this broker is out of date.
        response::TOPIC_NOT_EXIST => (code::TOPIC_NOT_FOUND, Retry::Soon),
        response::SUBSCRIPTION_PARSE_FAILED => (code::ILLEGAL_FILTER_EXPRESSION, Retry::No),
        response::SUBSCRIPTION_GROUP_NOT_EXIST => (code::CONSUMER_GROUP_NOT_FOUND, Retry::No),
        _ => (code::INTERNAL_SERVER_ERROR, Retry::No),
    };
    let message = match (code, remark.reason) {
        (code::NOT_IMPLEMENTED, _) => {
            "the broker is too old for a proxy, or is no broker of mini-MQ: upgrade it".to_owned()
        }
        (_, "") => format!(
            "the broker has answered {}",
            response::name(answer.code).unwrap_or("with an unknown code")
        ),
        (_, remark) => remark.to_owned(),
    };
    // A mini-MQ broker may also name the kind of its refusal, which is more precise than the result code.
    let kind = RefusalKind::of(&answer);
    let (code, retry) = match kind {
        Some(
            RefusalKind::NotMaster
            | RefusalKind::Stopping
            | RefusalKind::TooFewInSync
            | RefusalKind::ReadingLog
            | RefusalKind::StaleRoute,
        ) => (code, Retry::Soon),
        Some(RefusalKind::WrongMessageType) => {
            (code::MESSAGE_PROPERTY_CONFLICT_WITH_TYPE, Retry::Elsewhere)
        }
        Some(RefusalKind::BodyTooLarge) => (code::MESSAGE_BODY_TOO_LARGE, Retry::Elsewhere),
        _ => (code, retry),
    };
    Err(Refusal {
        code,
        message,
        retry,
        broker_code: Some(answer.code),
        kind,
    })
}

pub(crate) fn ok() -> Option<Status> {
    Some(Status {
        code: code::OK,
        message: "OK".to_owned(),
    })
}

pub(crate) fn code_of(status: &Option<Status>) -> i32 {
    status.as_ref().map_or(code::OK, |status| status.code)
}

pub(crate) fn success() -> Outcome {
    Outcome { status: ok() }
}
