//! Answers a pull without messages, so that its consumer keeps its offset and turns to the master.

use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::code::response;
use minimq_protocol::header::PullMessageResponse;
use minimq_remoting::Responder;
use minimq_store::GetStatus;

use super::plan::Plan;
use super::{Pulls, status_name};

/// A consumer whose route takes this broker for the master asks again at once.
const PAUSE: Duration = Duration::from_millis(50);

impl Plan {
    /// A refusal would not do: a stock consumer would pause for seconds, and then ask the same broker again.
    pub(crate) async fn withhold(self, pulls: Arc<Pulls>, responder: Responder) {
        tokio::time::sleep(PAUSE).await;
        let reader = pulls.store.reader();
        let header = PullMessageResponse {
            suggest_which_broker_id: 0,
            next_begin_offset: self.offset,
            min_offset: reader.min_offset(&self.topic, self.queue_id).get(),
            max_offset: reader.max_offset(&self.topic, self.queue_id).get(),
        };
        let remark = status_name(GetStatus::OffsetFoundNull);
        responder.respond_head(response::PULL_NOT_FOUND, Some(remark), Some(&header), &[]);
    }
}
