//! Classifies client errors that share a result code. RocketMQ answers most refusals with `SYSTEM_ERROR` or
//! `NO_PERMISSION`, so only the remark (the response's error text) says what is wrong. This is the only module that
//! branches on the text of an error.

use minimq_client::{CallError, Error, ErrorKind, LONE_NAME_SERVER, SendError, WRONG_BROKER};
use minimq_common::acl::USER_REMARK;
use minimq_protocol::code::response::{NO_PERMISSION, SYSTEM_ERROR};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    ConnectionClosed,
    /// A connection has failed because of a TLS certificate.
    Certificate,
    /// An address leads to a broker of another cluster.
    WrongBroker,
    /// A name server runs, but is cut off from the majority.
    LoneNameServer,
    AccessControlOff,
    /// Access control has refused a user of ACL 2.0, RocketMQ 5's scheme of users and policies.
    UserDenied,
    /// Access control has refused an account that is not an ACL 2.0 user, or an anonymous request.
    AccountDenied,
    /// A change of users or policies is not possible.
    UserChange,
    /// The configuration key can be changed only in the server's file, not at run time.
    FixedKey,
    /// The configuration key is known, but has no effect in this server.
    KeyWithoutEffect,
    UnknownKey,
    WrongQueue,
    Missing(Item),
    ArchiveUnreadable,
}

/// The kind of resource that a server reported as nonexistent or offline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Item {
    Queue,
    ConsumerGroup,
    ProducerGroup,
    Member,
    Other,
}

impl Cause {
    pub(crate) fn of(error: &Error) -> Option<Self> {
        match error {
            Error::SendFailed { source, .. } | Error::Interrupted { source } => Self::of(source),
            Error::NameServers { source, .. } | Error::Call(source) => Self::of_call(source),
            Error::Refused {
                code: NO_PERMISSION,
                remark,
                ..
            } if remark.contains("AclException: User:") => Some(Self::UserDenied),
            // A refused change of users has the same code as denied access, but its remark begins with `USER_REMARK`.
            Error::Refused { remark, .. }
                if is_denied(error) && !remark.starts_with(USER_REMARK) =>
            {
                Some(Self::AccountDenied)
            }
            Error::Refused { code, remark, .. } => Self::of_remark(*code, remark),
            _ => None,
        }
    }

    fn of_call(error: &CallError) -> Option<Self> {
        match error {
            CallError::Send(SendError::Closed { .. }) => Some(Self::ConnectionClosed),
            CallError::Connect { reason, .. } if &**reason == LONE_NAME_SERVER => {
                Some(Self::LoneNameServer)
            }
            CallError::Connect { reason, .. } | CallError::BackingOff { reason, .. } => {
                if reason.starts_with(WRONG_BROKER) {
                    return Some(Self::WrongBroker);
                }
                reason.contains("certificate").then_some(Self::Certificate)
            }
            _ => None,
        }
    }

    fn of_remark(code: i32, remark: &str) -> Option<Self> {
        let has = |part| remark.contains(part);
        Some(match code {
            _ if has("access control is off") => Self::AccessControlOff,
            _ if has("the archive: ") => Self::ArchiveUnreadable,
            _ if let Some(item) = Item::missing_in(remark) => Self::Missing(item),
            NO_PERMISSION if has("black list") || has("cannot be changed at run time") => {
                if has("no effect") {
                    Self::KeyWithoutEffect
                } else {
                    Self::FixedKey
                }
            }
            NO_PERMISSION if remark.starts_with(USER_REMARK) => Self::UserChange,
            SYSTEM_ERROR if has("there is no key") => Self::UnknownKey,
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

pub(crate) fn is_denied(error: &Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::Unauthenticated | ErrorKind::PermissionDenied
    )
}

#[cfg(feature = "console")]
pub(crate) fn is_user_management_off(error: &Error) -> bool {
    let Error::Refused { remark, .. } = error else {
        return false;
    };
    let reason = remark.trim_start_matches(USER_REMARK).trim_start();
    matches!(AccessProblem::of(reason), Some(AccessProblem::UsersOff))
}

/// Why a server could not authenticate the caller.
pub(crate) enum AccessProblem<'r> {
    UsersOff,
    Anonymous,
    UnknownUser(&'r str),
    WrongPassword(&'r str),
}

impl<'r> AccessProblem<'r> {
    /// `reason` is a remark without its prefix, which is a Java class or `USER_REMARK`.
    pub(crate) fn of(reason: &'r str) -> Option<Self> {
        // RocketMQ appends a line of its stack trace, after a comma.
        let user_after = |start: &str| reason.strip_prefix(start)?.split(", ").next();
        if reason.starts_with("this broker has no users")
            || reason.starts_with("access control is off")
        {
            Some(Self::UsersOff)
        } else if reason.starts_with("No accessKey is configured") {
            Some(Self::Anonymous)
        } else if let Some(user) = user_after("No acl config for ") {
            Some(Self::UnknownUser(user))
        } else {
            user_after("Check signature failed for accessKey=").map(Self::WrongPassword)
        }
    }
}

/// A remark without the Java class at its start.
pub(crate) fn without_exception(remark: &str) -> &str {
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
            ("there is no key accessKeys", Some(Cause::UnknownKey)),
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
