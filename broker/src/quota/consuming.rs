//! The quotas of a pull or receive. It reserves messages before it hands them out, and returns what it has not used.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use super::meter::{Exceeded, Meter, check_all};
use super::{Key, Owner, Quotas};

/// One answer has at most this part of a second's quota, so that queues and members take turns.
const PARTS_OF_A_SECOND: i64 = 10;
/// Held requests look again at random times within this span, which gives each the same chance. It is shorter than the time for
/// which unused quota is saved, so none is lost.
const SPREAD: Duration = Duration::from_millis(100);
/// A held request notices a changed quota or a withdrawn right after this time.
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

/// The permission to hand out messages. The meters are settled when it is dropped.
#[derive(Debug)]
pub(crate) struct Grant {
    meters: [Option<Arc<Meter>>; 2],
    pub(crate) count: usize,
    used: AtomicUsize,
}

impl Quotas {
    /// Reserves from 1 to `wanted` messages. `None` if nothing limits this consumer.
    pub(crate) fn grant(
        &self,
        group: &str,
        account: Option<&str>,
        wanted: usize,
    ) -> Result<Option<Grant>, Exceeded> {
        let meters = [
            self.meter(Owner::Group, group, Key::ConsumeRate),
            account.and_then(|account| self.meter(Owner::Account, account, Key::ConsumeRate)),
        ];
        let Some(limit) = meters.iter().flatten().map(|meter| meter.limit()).min() else {
            return Ok(None);
        };
        check_all(&meters, Instant::now())?;
        let count = wanted.min((limit / PARTS_OF_A_SECOND) as usize).max(1);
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
    pub(crate) fn note_used(&self, count: usize) {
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
    /// When a held pull or receive asks again.
    pub(crate) fn next_try(&self) -> Instant {
        Instant::now() + self.wait.min(LONGEST_PAUSE) + SPREAD.mul_f64(fastrand::f64())
    }
}
