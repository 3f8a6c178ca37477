//! The outcome of a transactional send, and the callback that reports it to a broker.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use minimq_protocol::header::{TRANSACTION_COMMIT, TRANSACTION_ROLLBACK, TRANSACTION_UNKNOWN};

use crate::message::delivery::Delivery;

pub(crate) type TransactionChecker =
    Arc<dyn Fn(Delivery) -> BoxFuture<'static, TransactionState> + Send + Sync>;

/// How a transaction ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransactionState {
    /// Deliver the message.
    Commit,
    /// Discard the message.
    Rollback,
    /// Not known yet. The broker will ask again.
    Unknown,
}

impl TransactionState {
    pub(crate) fn to_wire(self) -> i32 {
        match self {
            Self::Commit => TRANSACTION_COMMIT,
            Self::Rollback => TRANSACTION_ROLLBACK,
            Self::Unknown => TRANSACTION_UNKNOWN,
        }
    }
}
