//! A validated pull request. A long poll keeps its plan while it waits.

use std::sync::Arc;

use minimq_common::acl::{AccessLevel, Right, Rights};
use minimq_protocol::RequestId;
use minimq_protocol::code::response;
use minimq_store::GetStatus;
use tokio::time::Instant;

use crate::clients::Reader;
use crate::consume::positions::{History, Redirect};
use crate::quota::Grant;
use crate::selector::PullFilter;
use crate::statistics::GetItems;

#[derive(Debug, Clone)]
pub(crate) struct PullPlan {
    pub(crate) group: Arc<str>,
    /// If a filter server pulls under its own group: the group of the consumer that it serves.
    pub(crate) on_behalf_of_group: Option<Arc<str>>,
    /// The topic's last deletion and the log's last fork, as they were when the pull arrived.
    pub(crate) history: History,
    /// Set if the answer sends the consumer to another offset, instead of returning messages.
    pub(crate) redirect: Option<Redirect>,
    pub(crate) rights: Rights,
    /// If a filter server pulls: the account of the consumer that it serves.
    pub(crate) on_behalf_of_account: Option<Arc<str>>,
    /// The time until which the consumer is willing to wait for messages.
    pub(crate) waits_until: Option<Instant>,
    /// The quota reserved for this pull, once it has found messages.
    pub(crate) grant: Option<Arc<Grant>>,
    pub(crate) topic: Arc<str>,
    pub(crate) queue_id: i32,
    pub(crate) offset: i64,
    pub(crate) max_count: usize,
    pub(crate) max_bytes: usize,
    pub(crate) filter: Arc<PullFilter>,
    pub(crate) connection: u64,
    pub(crate) reader: Reader,
    /// Whether the pull waits before a message that only another member wants. New messages cannot end that wait.
    pub(crate) is_stopped: bool,
    /// The version of the group's subscription that the client knows. `None` if the pull's filter does not come from a
    /// heartbeat.
    pub(crate) sub_version: Option<i64>,
    pub(crate) stats: Arc<GetItems>,
    /// The broker ids to suggest for the next pull: one for the normal case, and one for a consumer that is far behind.
    pub(crate) suggested_brokers: (i64, i64),
}

impl PullPlan {
    /// The access rights that the consumer needs for as long as the pull lasts.
    pub(super) fn needed_rights(&self) -> [Right<'_>; 2] {
        AccessLevel::Consume.on_both(&self.group, &self.topic)
    }

    /// `OffsetOverflowOne` means that the offset is exactly at the end of the queue, and `OffsetOverflowBadly` that it
    /// is beyond. The names are RocketMQ's.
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

    pub(super) fn describe(&self, id: RequestId) -> String {
        format!(
            "pull {} of {} from {}-{}",
            id.opaque, self.group, self.topic, self.queue_id
        )
    }
}
