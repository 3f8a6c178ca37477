//! Answers a pull without messages, and tells the consumer to pull from the master next. This has two uses:
//!
//! - A slave whose queues are outdated sends the consumer away, with its offset unchanged.
//! - A master moves the consumer to the target of a seek.

use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::body::MASTER_ID;
use minimq_protocol::code::response;
use minimq_protocol::header::PullMessageResponse;
use minimq_protocol::name::TOOLS_CONSUMER_GROUP;
use minimq_remoting::Responder;
use minimq_store::GetStatus;

use super::plan::PullPlan;
use super::{Pulls, status_name};

/// A consumer with a stale route may take this broker for the master, and pull from it again at once. Without a delay,
/// that would be a busy loop.
const RESPONSE_DELAY: Duration = Duration::from_millis(50);
/// The delay before an answer with a seek's target. A push consumer also gets a separate notification of the seek,
/// which should arrive first. Otherwise the consumer would move to the target twice, and get the messages there twice.
const SEEK_DELAY: Duration = Duration::from_secs(1);

impl PullPlan {
    /// Whether an outdated queue could make the reader skip messages. Admin tools are exempt, because they commit no
    /// offsets.
    pub(crate) fn needs_current_queue(&self) -> bool {
        *self.group != *TOOLS_CONSUMER_GROUP
    }

    pub(crate) async fn redirect_after_delay(self, pulls: Arc<Pulls>, responder: Responder) {
        tokio::time::sleep(RESPONSE_DELAY).await;
        self.redirect_to_master(&pulls, responder);
    }

    /// Answers with `offset`, the target of a seek.
    pub(crate) async fn suggest_offset(
        mut self,
        pulls: Arc<Pulls>,
        responder: Responder,
        offset: i64,
    ) {
        tokio::time::sleep(SEEK_DELAY).await;
        self.offset = offset;
        self.redirect_to_master(&pulls, responder);
    }

    /// Sends an empty response that suggests the master. An error response would not work: an Apache RocketMQ consumer
    /// would pause for seconds, and then ask the same broker again.
    pub(super) fn redirect_to_master(&self, pulls: &Pulls, responder: Responder) {
        let reader = pulls.store.reader();
        let header = PullMessageResponse {
            suggest_which_broker_id: MASTER_ID,
            next_begin_offset: self.offset,
            min_offset: reader.min_offset(&self.topic, self.queue_id).get(),
            max_offset: reader.max_offset(&self.topic, self.queue_id).get(),
        };
        let remark = status_name(GetStatus::OffsetFoundNull);
        responder.respond_head(response::PULL_NOT_FOUND, Some(remark), Some(&header), &[]);
    }
}
