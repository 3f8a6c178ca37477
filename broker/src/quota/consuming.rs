//! Applies the consume-rate quotas of groups and accounts to pulls and receives. Before delivery, a request reserves
//! one token per message from each quota's `Meter`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use super::meter::{Exceeded, Meter, check_all};
use super::{Owner, QuotaKind, Quotas};

/// A grant has at most `limit per second / GRANTS_PER_SECOND` messages, so that queues and consumers share the quota
/// fairly.
const GRANTS_PER_SECOND: i64 = 10;
/// The maximum random delay before a throttled request retries, so that the same request does not always come first. A
/// bucket takes longer than this to fill up, so the delay wastes no tokens.
const RETRY_JITTER: Duration = Duration::from_millis(100);
/// The maximum wait before a retry, without jitter, so that a throttled request soon notices a changed quota or a
/// revoked permission.
const MAX_BACKOFF: Duration = Duration::from_millis(500);

/// A reservation for delivering up to `count` messages. Dropping it returns the unused part.
#[derive(Debug)]
pub(crate) struct Grant {
    /// The buckets of the group and of the account. `None` where there is no quota.
    meters: [Option<Arc<Meter>>; 2],
    pub(crate) count: usize,
    used: AtomicUsize,
}

impl Quotas {
    /// Reserves from 1 to `requested` messages. Returns `None` if no quota applies to this consumer, and fails if a
    /// quota is exhausted.
    pub(crate) fn grant(
        &self,
        group: &str,
        account: Option<&str>,
        requested: usize,
    ) -> Result<Option<Grant>, Exceeded> {
        let meters = [
            self.meter(Owner::Group, group, QuotaKind::ConsumeRate),
            account.and_then(|account| self.meter(Owner::Account, account, QuotaKind::ConsumeRate)),
        ];
        let Some(limit) = meters.iter().flatten().map(|meter| meter.limit()).min() else {
            return Ok(None);
        };
        check_all(&meters, Instant::now())?;
        let count = requested.min((limit / GRANTS_PER_SECOND) as usize).max(1);
        for meter in meters.iter().flatten() {
            meter.reserve(count);
        }
        Ok(Some(Grant {
            meters,
            count,
            used: AtomicUsize::new(0),
        }))
    }
}

impl Grant {
    pub(crate) fn set_used(&self, count: usize) {
        self.used.store(count, Ordering::Relaxed);
    }
}

impl Drop for Grant {
    fn drop(&mut self) {
        for meter in self.meters.iter().flatten() {
            meter.settle(self.count, *self.used.get_mut());
        }
    }
}

impl Exceeded {
    pub(crate) fn retry_at(&self) -> Instant {
        Instant::now() + self.wait.min(MAX_BACKOFF) + RETRY_JITTER.mul_f64(fastrand::f64())
    }
}
