//! Shortens or holds the pulls of a consumer that has a quota. They are never refused, because stock consumers pause for 3 s after an
//! error. A pull keeps no messages while it waits, and reads them again.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use minimq_common::acl::internal::Caller;
use minimq_protocol::header::PullMessageResponse;
use minimq_protocol::refusal::{self, RefusalKind};
use minimq_protocol::{ExtFields, FieldSink, Header, HeaderError};
use minimq_remoting::Responder;
use minimq_store::{Blocking, GetResult, GetStatus, QueueOffset};
use tokio::time::{Instant, sleep_until};

use crate::quota::Exceeded;

use super::Pulls;
use super::plan::Plan;
use super::read::Got;

/// Even a pull that does not wait for messages waits so long for its quota. Its consumer would otherwise ask again at once.
const SHORTEST_HOLD: Duration = Duration::from_secs(1);

/// The header of a pull that comes back empty because of a quota.
struct HeldByQuota(PullMessageResponse);

impl<'a> Header<'a> for HeldByQuota {
    fn decode(ext: &'a ExtFields) -> Result<Self, HeaderError> {
        PullMessageResponse::decode(ext).map(Self)
    }

    fn write(&self, sink: &mut impl FieldSink) {
        self.0.write(sink);
        sink.put(refusal::FIELD, RefusalKind::Quota.name());
    }
}

impl Plan {
    /// Reserves what was read. Returns whether the consumer may have all of it now.
    pub(crate) fn claim_quota(&mut self, pulls: &Pulls, got: &Got) -> bool {
        let count = got.result.count;
        count == 0
            || (self.reserve(pulls, count).is_ok()
                && self.grant.as_ref().is_none_or(|grant| count <= grant.count))
    }

    fn reserve(&mut self, pulls: &Pulls, wanted: usize) -> Result<(), Exceeded> {
        if self.grant.is_some() {
            return Ok(());
        }
        let account = self
            .for_account
            .as_deref()
            .or(self.rights.caller().map(Caller::name));
        if let Some(grant) = pulls.quotas.grant(self.consumer(), account, wanted)? {
            self.max_count = grant.count;
            self.grant = Some(Arc::new(grant));
        }
        Ok(())
    }

    /// Answers a pull that has `found` more than its quota allows now.
    pub(super) async fn respond_within_quota(
        mut self,
        pulls: Arc<Pulls>,
        responder: Responder,
        mut found: GetResult,
    ) {
        pulls.held_by_quotas.fetch_add(1, Ordering::SeqCst);
        let is_granted = self.wait_for_quota(&pulls, &responder).await;
        pulls.held_by_quotas.fetch_sub(1, Ordering::SeqCst);
        if let Err(denied) = self.rights.require(self.needed_rights()) {
            return responder.refuse(denied.code(), &denied.remark());
        }
        if let Err(refusal) = self.check_again(&pulls, responder.connection().peer()) {
            return responder.refuse(refusal.code, &refusal.remark);
        }
        if is_granted {
            let got = self.read(&pulls, Blocking::Refused);
            return self.respond_or_read_from_disk(&pulls, responder, got);
        }
        // With this status the consumer pulls again, and does not take its offset for the end of the queue.
        found.status = GetStatus::NoMatchedMessage;
        found.next_begin_offset = QueueOffset(self.offset);
        found.count = 0;
        found.bytes = 0;
        let nothing = Got {
            result: found,
            records: Vec::new(),
        };
        let (code, header) = self.answer(&pulls, &pulls.config.to_arc(), &nothing);
        responder.respond_head(code, None, Some(&HeldByQuota(header)), &[]);
    }

    /// Returns false if the pull cannot wait any longer.
    async fn wait_for_quota(&mut self, pulls: &Pulls, responder: &Responder) -> bool {
        let Err(mut exceeded) = self.reserve(pulls, self.max_count) else {
            return true;
        };
        exceeded.count_limited();
        let config = pulls.config.to_arc();
        if pulls.held.len() + pulls.held_by_quotas.load(Ordering::SeqCst) > config.max_held_pulls {
            return false;
        }
        let Ok(_admission) = pulls.pending_requests.admit_filter(&self.filter, &config) else {
            return false;
        };
        let earliest = Instant::now() + SHORTEST_HOLD;
        let deadline = self
            .waits_until
            .map_or(earliest, |until| until.max(earliest));
        while Instant::now() < deadline {
            let pause = sleep_until(exceeded.next_try().min(deadline));
            let is_stopping = pulls.stopping.run_until_cancelled(pause).await.is_none();
            if is_stopping
                || responder.connection().is_closed()
                || !self.rights.allows(self.needed_rights())
            {
                return false;
            }
            match self.reserve(pulls, self.max_count) {
                Ok(()) => return true,
                Err(still) => exceeded = still,
            }
        }
        false
    }
}
