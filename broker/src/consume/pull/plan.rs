//! `PullPlan`: a validated pull request, with everything needed to read its messages. A long poll keeps its plan while
//! it waits.

use std::sync::Arc;

use minimq_common::acl::internal::{AccessLevel, Right, Rights};
use minimq_protocol::RequestId;
use minimq_protocol::code::response;
use minimq_store::GetStatus;
use tokio::time::Instant;

use crate::quota::Grant;
use crate::selector::PullFilter;
use crate::statistics::GetItems;

/// The data needed to read messages for a pull, without its connection.
#[derive(Debug, Clone)]
pub(crate) struct PullPlan {
    pub(crate) group: Arc<str>,
    /// The consumer's group, if a filter server pulls for it under a group of its own.
    pub(crate) for_group: Option<Arc<str>>,
    /// Id of the connection.
    pub(crate) connection: u64,
    pub(crate) rights: Rights,
    /// The consumer's account, if a filter server pulls for it.
    pub(crate) for_account: Option<Arc<str>>,
    /// Until when the consumer is willing to wait for messages.
    pub(crate) waits_until: Option<Instant>,
    /// The quota reserved for this pull, once it has found messages.
    pub(crate) grant: Option<Arc<Grant>>,
    pub(crate) topic: Arc<str>,
    pub(crate) queue_id: i32,
    pub(crate) offset: i64,
    pub(crate) max_count: usize,
    pub(crate) max_bytes: usize,
    pub(crate) filter: Arc<PullFilter>,
    /// Version of the group's subscription that the client knows; `None` if the pull contains its filter.
    pub(crate) sub_version: Option<i64>,
    pub(crate) stats: Arc<GetItems>,
    /// The broker ids to suggest for the next pull: normally, and when the consumer is far behind.
    pub(crate) suggested_brokers: (i64, i64),
}

impl PullPlan {
    /// The access rights that the consumer needs for as long as the pull lasts.
    pub(super) fn needed_rights(&self) -> [Right<'_>; 2] {
        AccessLevel::Consume.on_both(&self.group, &self.topic)
    }

    /// Maps the status of a store read to the pull's response code.
    pub(crate) fn response_code(&self, status: GetStatus) -> i32 {
        match status {
            GetStatus::Found => response::SUCCESS,
            GetStatus::NoMatchedMessage | GetStatus::MessageWasRemoving => {
                response::PULL_RETRY_IMMEDIATELY
            }
            GetStatus::NoMessageInQueue if self.offset != 0 => response::PULL_OFFSET_MOVED,
            GetStatus::NoMessageInQueue
            | GetStatus::OffsetOverflowOne
            | GetStatus::OffsetFoundNull => response::PULL_NOT_FOUND,
            GetStatus::OffsetOverflowBadly | GetStatus::OffsetTooSmall => {
                response::PULL_OFFSET_MOVED
            }
        }
    }

    /// Identifies the request in logs.
    pub(super) fn describe(&self, id: RequestId) -> String {
        format!(
            "pull {} of {} from {}-{}",
            id.opaque, self.group, self.topic, self.queue_id
        )
    }
}
