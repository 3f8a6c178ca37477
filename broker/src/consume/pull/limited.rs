//! Enforces consumption quotas on pulls, by returning fewer messages or by delaying the answer. A pull over quota is
//! never refused, because Apache RocketMQ's consumers pause for 3 s after an error.
//!
//! A pull reads first, and then calls `claim_quota` to get a *grant*: a reservation for some number of messages. If the
//! grant covers all the messages read, they are sent. Otherwise they are dropped, so that a delayed pull keeps none in
//! memory, and `respond_within_quota` takes over:
//!
//! - If the grant is too small, the pull at once reads again, limited to the granted count.
//! - If the quota is exhausted, the pull waits for a grant and then reads again. If none comes in time, the answer is
//!   empty.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use minimq_common::acl::Caller;
use minimq_protocol::header::PullMessageResponse;
use minimq_protocol::refusal::{self, RefusalKind};
use minimq_protocol::{ExtFields, FieldSink, Header, HeaderError};
use minimq_remoting::Responder;
use minimq_store::{Blocking, GetResult, GetStatus, QueueOffset};
use tokio::time::{Instant, sleep_until};

use super::Pulls;
use super::plan::PullPlan;
use super::read::PullRead;
use crate::quota::Exceeded;

/// Even a pull that is not a long poll waits up to this long for its quota. Its consumer would otherwise ask again at
/// once.
const MIN_QUOTA_WAIT: Duration = Duration::from_secs(1);

/// A response header that also tells the client that its quota is exhausted.
struct ThrottledResponse(PullMessageResponse);

impl<'a> Header<'a> for ThrottledResponse {
    fn decode(ext: &'a ExtFields) -> Result<Self, HeaderError> {
        PullMessageResponse::decode(ext).map(Self)
    }

    fn write(&self, sink: &mut impl FieldSink) {
        self.0.write(sink);
        sink.put(refusal::FIELD, RefusalKind::Quota.name());
    }
}

impl PullPlan {
    /// Reserves quota for the messages that were read. Returns whether the consumer may have all of them now.
    pub(crate) fn claim_quota(&mut self, pulls: &Pulls, read: &PullRead) -> bool {
        let count = read.result.count;
        count == 0
            || (self.reserve_quota(pulls, count).is_ok()
                && self.grant.as_ref().is_none_or(|grant| count <= grant.count))
    }

    /// Gets a grant for 1 to `requested` messages, unless this pull already has one, and limits further reads to the
    /// granted count. Fails if the group's or the account's quota is exhausted. If neither has a quota, succeeds
    /// without a grant.
    fn reserve_quota(&mut self, pulls: &Pulls, requested: usize) -> Result<(), Exceeded> {
        if self.grant.is_some() {
            return Ok(());
        }
        let account = self
            .on_behalf_of_account
            .as_deref()
            .or(self.rights.caller().map(Caller::name));
        if let Some(grant) = pulls
            .quotas
            .grant(self.consumer_group(), account, requested)?
        {
            self.max_count = grant.count;
            self.grant = Some(Arc::new(grant));
        }
        Ok(())
    }

    pub(super) async fn respond_within_quota(
        mut self,
        pulls: Arc<Pulls>,
        responder: Responder,
        mut found: GetResult,
    ) {
        pulls.waiting_for_quota.fetch_add(1, Ordering::SeqCst);
        let is_granted = self.wait_for_quota(&pulls, &responder).await;
        pulls.waiting_for_quota.fetch_sub(1, Ordering::SeqCst);
        // Rights and settings may have changed during the wait.
        if let Err(denied) = self.rights.require(self.needed_rights()) {
            return responder.refuse(denied.code(), &denied.remark());
        }
        if let Err(refusal) = self.revalidate(&pulls, responder.connection().peer()) {
            return responder.refuse(refusal.code, &refusal.remark);
        }
        if is_granted {
            let read = self.read(&pulls, Blocking::Refused);
            return self.respond_or_read_from_disk(&pulls, responder, read);
        }
        // No quota came in time. Answer "no matching message" at the unchanged offset: the consumer then pulls again,
        // and does not conclude that it has reached the end of the queue.
        found.status = GetStatus::NoMatchedMessage;
        found.next_begin_offset = QueueOffset(self.offset);
        found.count = 0;
        found.bytes = 0;
        let empty_read = PullRead {
            result: found,
            records: Vec::new(),
        };
        let (code, header) = self.prepare_response(&pulls, &pulls.config.to_arc(), &empty_read);
        responder.respond_head(code, None, Some(&ThrottledResponse(header)), &[]);
    }

    /// Returns false if the pull cannot wait any longer.
    async fn wait_for_quota(&mut self, pulls: &Pulls, responder: &Responder) -> bool {
        let Err(mut exceeded) = self.reserve_quota(pulls, self.max_count) else {
            return true;
        };
        exceeded.count_limited();
        let config = pulls.config.to_arc();
        // A pull that waits for quota counts as a long poll for two limits: the number of polls, and the memory of
        // their filters.
        if pulls.held.len() + pulls.waiting_for_quota.load(Ordering::SeqCst) > config.max_held_pulls
        {
            return false;
        }
        let Ok(_admission) = pulls.pending_requests.admit_filter(&self.filter, &config) else {
            return false;
        };
        let min_deadline = Instant::now() + MIN_QUOTA_WAIT;
        let deadline = self
            .waits_until
            .map_or(min_deadline, |until| until.max(min_deadline));
        while Instant::now() < deadline {
            let pause = sleep_until(exceeded.retry_at().min(deadline));
            let is_stopping = pulls.stopping.run_until_cancelled(pause).await.is_none();
            if is_stopping
                || responder.connection().is_closed()
                || !self.rights.allows(self.needed_rights())
            {
                return false;
            }
            match self.reserve_quota(pulls, self.max_count) {
                Ok(()) => return true,
                Err(still_exceeded) => exceeded = still_exceeded,
            }
        }
        false
    }
}
