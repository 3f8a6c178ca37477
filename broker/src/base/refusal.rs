//! A request that is refused: its response code, the reason, and the kind of the reason.

use std::borrow::Cow;
use std::fmt::Display;

use minimq_common::acl::internal::{Denied, USER_REMARK, UserError};
use minimq_common::atomic_file::AtomicFileError;
use minimq_protocol::HeaderError;
use minimq_protocol::code::response;
use minimq_protocol::internal::attributes::AttributeError;
use minimq_protocol::internal::catalog::map;
use minimq_protocol::internal::limits::SettingError;
use minimq_protocol::refusal::RefusalKind;
use minimq_store::{AppendError, Shut, Store, StoreError};
use tokio::task::JoinError;

/// Begins the remark for a request that was interrupted between its steps.
pub(crate) const PARTLY_DONE: &str = "only a part of the request is done, so repeat it";

/// A request that is not done: answered with this code and remark.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// Response code.
    pub code: i32,
    /// The reason.
    pub remark: Cow<'static, str>,
    /// For refusals that depend on the state of the broker and not on the request.
    pub kind: Option<RefusalKind>,
}

impl Refusal {
    /// With any code.
    pub fn new(code: i32, remark: impl Into<Cow<'static, str>>) -> Self {
        Self {
            code,
            remark: remark.into(),
            kind: None,
        }
    }

    /// With code 1, SYSTEM_ERROR.
    pub fn error(remark: impl Into<Cow<'static, str>>) -> Self {
        Self::new(response::SYSTEM_ERROR, remark)
    }

    /// For a request whose body cannot be parsed as the query that its code calls for.
    pub(crate) fn invalid_query(error: impl Display) -> Self {
        Self::error(format!("the body is not a query: {error}"))
    }

    /// With code 17, TOPIC_NOT_EXIST.
    pub(crate) fn no_topic(topic: &str) -> Self {
        let remark = format!("topic[{topic}] not exist");
        Self::new(response::TOPIC_NOT_EXIST, remark)
    }

    /// With code 14, SERVICE_NOT_AVAILABLE, after which producers try another broker.
    pub(crate) fn unavailable(kind: RefusalKind, why: impl Display) -> Self {
        Self::new(
            response::SERVICE_NOT_AVAILABLE,
            format!("service not available now. {why}"),
        )
        .of_kind(kind)
    }

    pub(crate) fn of_kind(self, kind: RefusalKind) -> Self {
        Self {
            kind: Some(kind),
            ..self
        }
    }

    /// For a record that the store did not take.
    pub(crate) fn of_store(store: &Store, error: &AppendError) -> Self {
        let kind = match (error, store.log_store().gate().shut()) {
            (AppendError::Closed, _) => RefusalKind::Stopping,
            // Only the role changes so quickly that the gate is open again.
            (AppendError::Refused(_), Some((Shut::Slave, _)) | None) => RefusalKind::NotMaster,
            (AppendError::Refused(_), Some((Shut::FewCopies, _))) => RefusalKind::TooFewInSync,
            (AppendError::Refused(_), Some((Shut::DiskFull, _))) => RefusalKind::DiskFull,
            (AppendError::Refused(_), Some((Shut::Failure, _))) => RefusalKind::StoreFailed,
            (AppendError::NoNextFile(_), _) => {
                let remark =
                    format!("create mapped file failed, server is busy or broken. ({error})");
                return Self::error(remark).of_kind(RefusalKind::DiskFull);
            }
            _ => return Self::new(response::MESSAGE_ILLEGAL, error.to_string()),
        };
        Self::unavailable(kind, error)
    }

    /// For a request whose earlier steps have taken effect. Its kind alone would say that nothing has changed.
    pub(crate) fn after_a_part(self) -> Self {
        if self.remark.starts_with(PARTLY_DONE) {
            return self;
        }
        Self {
            remark: format!("{PARTLY_DONE}: {}", self.remark).into(),
            ..self
        }
    }

    /// Whether a change of role or a stop is the reason, and no fault.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(
            self.kind,
            Some(RefusalKind::NotMaster | RefusalKind::Stopping)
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
        Self::new(error.code, format!("{USER_REMARK}{error}"))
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
