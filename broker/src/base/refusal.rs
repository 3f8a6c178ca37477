//! `Refusal`, the error type of request handlers.

use std::borrow::Cow;
use std::fmt::Display;

use minimq_common::acl::{Denied, UserError};
use minimq_common::atomic_file::AtomicFileError;
use minimq_common::config::UpdateError;
use minimq_protocol::HeaderError;
use minimq_protocol::catalog::map;
use minimq_protocol::code::response;
use minimq_protocol::refusal::RefusalKind;
use minimq_protocol::settings::attributes::AttributeError;
use minimq_protocol::settings::limits::SettingError;
use minimq_store::{AppendError, Shut, Store, StoreError};
use tokio::task::JoinError;

/// Prefix of the remark for a request that failed after some of its steps had taken effect.
pub(crate) const PARTLY_DONE: &str = "only a part of the request is done, so repeat it";

/// An error response to a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Refusal {
    /// Response code.
    pub code: i32,
    /// The reason.
    pub remark: Cow<'static, str>,
    /// A machine-readable cause. For sends, pulls and receives, it is set only if the refusal is due to the broker's
    /// state rather than the request's content.
    pub kind: Option<RefusalKind>,
    /// Some steps of the request have taken effect, and the remark says so.
    pub is_partly_applied: bool,
}

impl Refusal {
    /// Creates a refusal with the given response code.
    pub(crate) fn new(code: i32, remark: impl Into<Cow<'static, str>>) -> Self {
        Self {
            code,
            remark: remark.into(),
            kind: None,
            is_partly_applied: false,
        }
    }

    /// Creates a refusal with code 1, SYSTEM_ERROR.
    pub(crate) fn error(remark: impl Into<Cow<'static, str>>) -> Self {
        Self::new(response::SYSTEM_ERROR, remark)
    }

    pub(crate) fn invalid_query(error: impl Display) -> Self {
        Self::error(format!("the body is not a query: {error}"))
    }

    pub(crate) fn no_topic(topic: &str) -> Self {
        let remark = format!("topic[{topic}] not exist");
        Self::new(response::TOPIC_NOT_EXIST, remark)
    }

    /// Creates a refusal with code 14, SERVICE_NOT_AVAILABLE, after which producers try another broker.
    pub(crate) fn unavailable(kind: RefusalKind, why: impl Display) -> Self {
        Self::new(
            response::SERVICE_NOT_AVAILABLE,
            format!("service not available now. {why}"),
        )
        .with_kind(kind)
    }

    pub(crate) fn with_kind(self, kind: RefusalKind) -> Self {
        Self {
            kind: Some(kind),
            ..self
        }
    }

    /// Converts a failed append. If the store has refused it, the kind says why the store's gate is shut.
    pub(crate) fn from_append_error(store: &Store, error: &AppendError) -> Self {
        let kind = match (error, store.log_store().gate().shut()) {
            (AppendError::Closed, _) => RefusalKind::Stopping,
            (AppendError::Refused(why), _) if store.is_from_fence(why) => RefusalKind::Fenced,
            // `None` means that the gate has reopened. A role change must have shut it, because no other cause ends
            // that quickly.
            (AppendError::Refused(_), Some((Shut::Slave, _)) | None) => RefusalKind::NotMaster,
            (AppendError::Refused(_), Some((Shut::FewCopies, _))) => RefusalKind::TooFewInSync,
            (AppendError::Refused(_), Some((Shut::DiskFull, _))) => RefusalKind::DiskFull,
            (AppendError::Refused(_), Some((Shut::Failure, _))) => RefusalKind::StoreFailed,
            (AppendError::NoNextFile(_), _) => {
                let remark =
                    format!("create mapped file failed, server is busy or broken. ({error})");
                return Self::error(remark).with_kind(RefusalKind::DiskFull);
            }
            _ => return Self::new(response::MESSAGE_ILLEGAL, error.to_string()),
        };
        Self::unavailable(kind, error)
    }

    /// Marks the request as partly applied, by prefixing the remark with `PARTLY_DONE`. Clients otherwise assume that a
    /// refusal with a `kind` has changed nothing.
    pub(crate) fn partly_applied(self) -> Self {
        if self.is_partly_applied {
            return self;
        }
        Self {
            remark: format!("{PARTLY_DONE}: {}", self.remark).into(),
            is_partly_applied: true,
            ..self
        }
    }

    /// Whether the cause is a role change or a shutdown, as opposed to a failure.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(
            self.kind,
            Some(RefusalKind::NotMaster | RefusalKind::Stopping | RefusalKind::Fenced)
        )
    }
}

impl From<Denied> for Refusal {
    fn from(denied: Denied) -> Self {
        Self::new(denied.code(), denied.remark())
    }
}

impl From<UserError> for Refusal {
    fn from(error: UserError) -> Self {
        Self::new(error.code, error.remark).with_kind(error.kind)
    }
}

impl From<UpdateError> for Refusal {
    fn from(error: UpdateError) -> Self {
        Self {
            kind: error.refusal_kind(),
            ..Self::new(error.code(), error.to_string())
        }
    }
}

impl From<map::Refusal> for Refusal {
    fn from(refusal: map::Refusal) -> Self {
        Self::error(refusal.remark)
    }
}

impl From<AttributeError> for Refusal {
    fn from(error: AttributeError) -> Self {
        Self::error(error.to_string())
    }
}

impl From<SettingError> for Refusal {
    fn from(error: SettingError) -> Self {
        Self::error(error.to_string())
    }
}

impl From<HeaderError> for Refusal {
    fn from(error: HeaderError) -> Self {
        Self::error(error.to_string())
    }
}

impl From<JoinError> for Refusal {
    fn from(error: JoinError) -> Self {
        Self::error(error.to_string())
    }
}

impl From<AtomicFileError> for Refusal {
    fn from(error: AtomicFileError) -> Self {
        Self::unavailable(RefusalKind::StoreFailed, error)
    }
}

impl From<StoreError> for Refusal {
    fn from(error: StoreError) -> Self {
        Self::unavailable(RefusalKind::StoreFailed, error)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicBool;

    use minimq_store::io::SimulatedDisk;
    use minimq_store::{AppendMessage, StoreClock, StoreConfig};

    use super::*;

    #[test]
    fn a_message_that_the_fence_stops_in_the_store_is_refused_as_fenced() {
        let mut config = StoreConfig::new("/s");
        config.mapped_file_size_commit_log = 1 << 20;
        config.max_message_size = 1 << 10;
        let disk = Arc::new(SimulatedDisk::new());
        let store = Store::open_on(&config, disk, StoreClock::System, |_| {}).unwrap();
        let fence = minimq_store::Refusal {
            path: "/s".into(),
            reason: "fenced".into(),
            until_restart: false,
        };
        store.install_fence(Arc::new(AtomicBool::new(true)), fence);

        let host = "127.0.0.1:1".parse().unwrap();
        let message = AppendMessage {
            topic: "T",
            queue_id: 0,
            flag: 0,
            sys_flag: 0,
            born_timestamp: 0,
            born_host: host,
            store_host: host,
            reconsume_times: 0,
            prepared_transaction_offset: 0,
            body: b"late",
            properties: b"",
            appended_properties: b"",
            joins_previous: false,
        };
        let mut outcomes = Vec::new();
        let _ = store.append(&[message], &mut outcomes);
        let error = outcomes.remove(0).unwrap_err();
        let refusal = Refusal::from_append_error(&store, &error);
        assert_eq!(refusal.kind, Some(RefusalKind::Fenced));
    }
}
