//! Applies the consume-rate quotas of groups and accounts to pulls and receives. A request reserves messages from each
//! quota's token bucket (`Meter`) before delivery, and returns what it has not used.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use super::meter::{Exceeded, Meter, check_all};
use super::{Owner, QuotaKind, Quotas};

/// One answer gets at most the per-second limit divided by this, so that queues and consumers share the quota fairly.
const GRANTS_PER_SECOND: i64 = 10;
/// Throttled requests retry after a random extra delay of up to this, which gives each the same chance. It is shorter
/// than the bucket's burst time, so no quota is wasted.
const RETRY_JITTER: Duration = Duration::from_millis(100);
/// Bounds the time until a throttled request notices a changed quota or a revoked right.
const MAX_BACKOFF: Duration = Duration::from_millis(500);

/// A reservation for delivering up to `count` messages. Dropping it returns the unused part.
#[derive(Debug)]
pub(crate) struct Grant {
    meters: [Option<Arc<Meter>>; 2],
    pub(crate) count: usize,
    used: AtomicUsize,
}

impl Quotas {
    /// Reserves from 1 to `requested` messages. `None` if no quota applies to this consumer.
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
    /// When a throttled pull or receive should check the quota again.
    pub(crate) fn next_try(&self) -> Instant {
        Instant::now() + self.wait.min(MAX_BACKOFF) + RETRY_JITTER.mul_f64(fastrand::f64())
    }
}
