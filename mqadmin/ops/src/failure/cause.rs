//! Classifies client errors that share a result code. Our servers name a `RefusalKind`. RocketMQ's have only a remark,
//! whose fixed phrases are part of its protocol, and which ours repeat. This module alone reads those phrases.

use minimq_client::{CallError, ConnectCause, Error, ErrorKind, SendError};
use minimq_protocol::code::response::{NO_PERMISSION, SYSTEM_ERROR};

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
    Missing(Item),
}

/// The kind of resource that a server reported as nonexistent or offline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Item {
    Queue,
    ConsumerGroup,
    ProducerGroup,
    Member,
    Other,
}

impl Cause {
    pub fn of(error: &Error) -> Option<Self> {
        match error {
            Error::SendFailed { source, .. } | Error::Interrupted { source } => Self::of(source),
            Error::NameServers { source, .. } | Error::Call(source) => Self::of_call(source),
            Error::Refused {
                code: NO_PERMISSION,
                remark,
                ..
            } if remark.contains("AclException: User:") => Some(Self::UserDenied),
            Error::Refused { .. } if is_denied(error) => Some(Self::AccountDenied),
            Error::Refused { code, remark, .. } => Self::of_remark(*code, remark),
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

    fn of_remark(code: i32, remark: &str) -> Option<Self> {
        let has = |part| remark.contains(part);
        Some(match code {
            _ if let Some(item) = Item::missing_in(remark) => Self::Missing(item),
            NO_PERMISSION if has("black list") => Self::FixedKey,
            SYSTEM_ERROR if has("queueId") => Self::WrongQueue,
            _ => return None,
        })
    }
}

impl Item {
    /// The kind of item in a remark that ends with "not exist" or "not online".
    fn missing_in(remark: &str) -> Option<Self> {
        let remark = remark.trim_end_matches('!');
        let is_offline = remark.ends_with("not online");
        if !is_offline && !remark.ends_with("not exist") {
            return None;
        }
        // A missing queue is reported as "3@Orders is not exist". "onsumer" matches both "Consumer" and "consumer".
        Some(
            if remark.contains("queueId") || remark.ends_with("is not exist") {
                Self::Queue
            } else if remark.contains("onsumer group") {
                Self::ConsumerGroup
            } else if remark.contains("producer group") {
                Self::ProducerGroup
            } else if is_offline {
                Self::Member
            } else {
                Self::Other
            },
        )
    }
}

pub fn is_denied(error: &Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::Unauthenticated | ErrorKind::PermissionDenied
    )
}

/// Why a server could not authenticate the caller.
pub enum AccessProblem<'r> {
    Anonymous,
    UnknownUser(&'r str),
    WrongPassword(&'r str),
}

impl<'r> AccessProblem<'r> {
    /// `reason` is a remark without its prefix, which is a Java class.
    pub fn of(reason: &'r str) -> Option<Self> {
        // RocketMQ appends a line of its stack trace, after a comma.
        let user_after = |start: &str| reason.strip_prefix(start)?.split(", ").next();
        if reason.starts_with("No accessKey is configured") {
            Some(Self::Anonymous)
        } else if let Some(user) = user_after("No acl config for ") {
            Some(Self::UnknownUser(user))
        } else {
            user_after("Check signature failed for accessKey=").map(Self::WrongPassword)
        }
    }
}

/// A remark without the Java class at its start.
pub fn without_exception(remark: &str) -> &str {
    match remark.split_once("Exception: ") {
        Some((class, reason)) if !class.contains(' ') => reason,
        _ => remark,
    }
}

#[cfg(test)]
mod tests {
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
                Some(Cause::Missing(Item::ConsumerGroup)),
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
