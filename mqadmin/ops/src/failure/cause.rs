//! Classifies client errors that share a result code.

use minimq_client::{CallError, ConnectCause, Error, ErrorKind, SendError};
use minimq_protocol::code::response::NO_PERMISSION;
use minimq_protocol::remark::{Missing, Mistake, Remark};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    ConnectionClosed,
    /// A connection has failed because of a TLS certificate.
    Certificate,
    /// An address leads to a broker of another cluster.
    WrongBroker,
    /// A name server runs, but is cut off from the majority.
    LoneNameServer,
    /// Access control has refused a user of ACL 2.0, RocketMQ 5's scheme of users and policies.
    UserDenied,
    /// Access control has refused an account that is not an ACL 2.0 user, or an anonymous request.
    AccountDenied,
    /// The configuration key can be changed only in the server's file, not at run time.
    FixedKey,
    WrongQueue,
    Missing(Missing),
}

impl Cause {
    pub fn of(error: &Error) -> Option<Self> {
        match error {
            Error::SendFailed { source, .. } | Error::Interrupted { source } => Self::of(source),
            Error::NameServers { source, .. } | Error::Call(source) => Self::of_call(source),
            Error::Refused { code, remark, .. } => Self::of_refusal(*code, Remark::parse(remark)),
            _ => None,
        }
    }

    fn of_call(error: &CallError) -> Option<Self> {
        match error {
            CallError::Send(SendError::Closed { .. }) => Some(Self::ConnectionClosed),
            CallError::Connect { reason, .. } | CallError::BackingOff { reason, .. } => {
                match reason.cause {
                    ConnectCause::Certificate => Some(Self::Certificate),
                    ConnectCause::WrongBroker => Some(Self::WrongBroker),
                    ConnectCause::NoMajority => Some(Self::LoneNameServer),
                    _ => None,
                }
            }
            _ => None,
        }
    }

    fn of_refusal(code: i32, remark: Remark<'_>) -> Option<Self> {
        if code == NO_PERMISSION && remark.is_acl_exception() && remark.is_about_user() {
            return Some(Self::UserDenied);
        }
        if remark.denial(code).is_some() {
            return Some(Self::AccountDenied);
        }
        if let Some(missing) = remark.missing() {
            return Some(Self::Missing(missing));
        }
        match remark.mistake(code)? {
            Mistake::FixedKey => Some(Self::FixedKey),
            Mistake::WrongQueue => Some(Self::WrongQueue),
            Mistake::DeliveryTime => None,
        }
    }
}

pub fn is_denied(error: &Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::Unauthenticated | ErrorKind::PermissionDenied
    )
}

#[cfg(test)]
mod tests {
    use minimq_protocol::code::response::SYSTEM_ERROR;

    use super::*;

    #[test]
    fn refusals_with_one_code_have_different_causes() {
        for (remark, cause) in [
            (
                "AclException: No accessKey is configured",
                Some(Cause::AccountDenied),
            ),
            (
                "the consumer group[G] not online",
                Some(Cause::Missing(Missing::ConsumerGroup)),
            ),
            ("topic accessKey is wrong", None),
        ] {
            let error = Error::Refused {
                addr: String::new(),
                code: SYSTEM_ERROR,
                remark: remark.to_owned(),
                kind: None,
            };
            assert_eq!(Cause::of(&error), cause, "{remark}");
        }
    }
}
