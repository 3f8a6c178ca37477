//! [`ErrorKind`]: groups the client's errors into categories that an application can act on.

use minimq_protocol::code::response;
use minimq_protocol::remark::{Denial, Remark};
use minimq_remoting::{CallError, SendError};

use crate::error::Error;

/// The kind of an [`Error`]. [`Error::is_retryable`] says whether to try again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// Credentials are missing, the account is unknown or disabled, or the secret is wrong.
    Unauthenticated,
    /// The account lacks a permission.
    PermissionDenied,
    /// A setting, an argument or a message is not allowed.
    InvalidInput,
    /// A message or an answer cannot be read.
    InvalidData,
    /// A topic, group, filter or key does not exist.
    NotFound,
    /// A server or queue cannot be reached or does not serve at present, for example because its `perm` setting forbids
    /// reading or writing.
    Unavailable,
    /// A server is busy, or a quota or limit is reached.
    Overloaded,
    /// A time limit has passed.
    Timeout,
    /// The queue, message, group or filter is held or used by another client.
    Conflict,
    /// The client, producer or consumer has been shut down.
    Closed,
    /// Anything else. Later versions may give such an error another kind.
    Other,
}

impl Error {
    /// The kind of this error. An error that wraps another, such as [`SendFailed`](Self::SendFailed), has the kind of
    /// its cause.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::SendFailed { source, .. }
            | Self::EarlierFailed { source }
            | Self::Interrupted { source }
            | Self::TransactionLeftOpen { source }
            | Self::CommitLost { source, .. } => source.kind(),
            Self::Refused { code, remark, .. } => match Remark::parse(remark).denial(*code) {
                Some(Denial::Unauthenticated) => ErrorKind::Unauthenticated,
                Some(Denial::NoPermission) => ErrorKind::PermissionDenied,
                None => kind_of_code(*code),
            },
            Self::NoNameServer
            | Self::Name(_)
            | Self::Message { .. }
            | Self::Forbidden { .. }
            | Self::Invalid { .. }
            | Self::Call(CallError::Send(SendError::TooLong { .. }))
            | Self::Tls(_) => ErrorKind::InvalidInput,
            Self::Undecodable { .. } | Self::Unreadable { .. } | Self::BadAnswer { .. } => {
                ErrorKind::InvalidData
            }
            Self::TopicNotFound { .. }
            | Self::GroupNotFound { .. }
            | Self::FilterNotFound { .. } => ErrorKind::NotFound,
            Self::Timeout { .. } | Self::Call(CallError::Timeout { .. }) => ErrorKind::Timeout,
            Self::ReceiveLimit { .. } | Self::Call(CallError::TooMany { .. }) => {
                ErrorKind::Overloaded
            }
            Self::Call(_)
            | Self::NameServers { .. }
            | Self::RoutePending { .. }
            | Self::NoQueue { .. }
            | Self::BrokerNotFound { .. }
            | Self::NoMaster { .. }
            | Self::NoFilterServer { .. }
            | Self::Unconfirmed { .. }
            | Self::Stalled { .. } => ErrorKind::Unavailable,
            Self::StaleReceipt { .. }
            | Self::AlreadyCommitted
            | Self::AlreadyRolledBack { .. }
            | Self::FilterInUse { .. }
            | Self::GroupTaken { .. }
            | Self::MixedSubscriptions { .. }
            | Self::NotOwner { .. }
            | Self::QueueLocked { .. } => ErrorKind::Conflict,
            Self::Closed | Self::RuntimeEnded => ErrorKind::Closed,
            Self::Io { .. } => ErrorKind::Other,
        }
    }

    pub(crate) fn is_access_failure(&self) -> bool {
        matches!(
            self.kind(),
            ErrorKind::Unauthenticated | ErrorKind::PermissionDenied
        )
    }
}

fn kind_of_code(code: i32) -> ErrorKind {
    match code {
        response::SYSTEM_BUSY | response::FLOW_CONTROL => ErrorKind::Overloaded,
        response::SERVICE_NOT_AVAILABLE
        | response::NO_PERMISSION
        | response::SUBSCRIPTION_NOT_EXIST
        | response::SUBSCRIPTION_NOT_LATEST
        | response::CONSUMER_NOT_ONLINE => ErrorKind::Unavailable,
        response::TOPIC_NOT_EXIST
        | response::SUBSCRIPTION_GROUP_NOT_EXIST
        | response::QUERY_NOT_FOUND => ErrorKind::NotFound,
        response::MESSAGE_ILLEGAL | response::SUBSCRIPTION_PARSE_FAILED => ErrorKind::InvalidInput,
        _ => ErrorKind::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::ErrorKind::{PermissionDenied, Unauthenticated};
    use super::*;

    fn refused(code: i32, remark: &str) -> Error {
        Error::Refused {
            addr: "a:1".to_owned(),
            code,
            remark: remark.to_owned(),
            kind: None,
        }
    }

    #[test]
    fn a_refusal_by_access_control_is_not_retryable() {
        for (reason, kind) in [
            ("No accessKey is configured", Unauthenticated),
            ("No acl config for app", Unauthenticated),
            ("Check signature failed for accessKey=app", Unauthenticated),
            ("User:app is disabled", Unauthenticated),
            ("No default permission for topic:T", PermissionDenied),
            (
                "Need admin permission for request code=17",
                PermissionDenied,
            ),
            ("User:app has no permission for Pub on T", PermissionDenied),
        ] {
            let remark = format!("org.apache.rocketmq.acl.common.AclException: {reason}");
            for code in [response::SYSTEM_ERROR, response::NO_PERMISSION] {
                let error = refused(code, &remark);
                assert_eq!(error.kind(), kind, "{error}");
                assert!(!error.is_retryable(), "{error}");
            }
        }
    }

    #[test]
    fn the_refusals_of_rocketmq_5_are_recognised() {
        for (remark, kind) in [
            ("username cannot be null.", Unauthenticated),
            ("User:app is not found.", Unauthenticated),
            ("check signature failed.", Unauthenticated),
            ("User:app has no permission to access T", PermissionDenied),
        ] {
            assert_eq!(refused(response::NO_PERMISSION, remark).kind(), kind);
        }
    }

    #[test]
    fn a_closed_topic_may_open_again() {
        let error = refused(
            response::NO_PERMISSION,
            "the topic[T] sending message is forbidden",
        );
        assert_eq!(error.kind(), ErrorKind::Unavailable);
        assert!(error.is_retryable());
    }
}
