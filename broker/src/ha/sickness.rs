//! Whether this broker's machine is sick: its disk hangs or is slow, or its slaves could not reach it.
//!
//! The broker itself notices a hung disk. The rest needs a comparison with the other members, which the name servers make.
//! Nothing here waits for the disk, or for a lock that is held during a write.

use std::sync::Arc;
use std::time::Duration;

use minimq_common::internal::blocking_ticks;
use minimq_protocol::internal::health::{Impact, Problem, ProblemKind};
use minimq_protocol::internal::sickness::{HUNG_AFTER_MS, SyncTimes, Verdict, Vitals};
use minimq_store::Refusal;
use minimq_store::internal::{set_disk_hung, sync_monitor};

use crate::base::{Mutex, boot_time};

use super::Replication;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A verdict expires, because the next leader of the name servers may be of a release that gives none.
const VERDICT_LIFE: Duration = Duration::from_secs(10);

/// What is wrong with a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sickness {
    HungDisk,
    SlowDisk,
    /// As master, it was not reached by its slaves.
    Unreachable,
}

#[derive(Debug, Default)]
pub(crate) struct Diagnosis {
    /// The name servers' last verdict, and the [`boot_time`] of its arrival.
    verdict: Mutex<Option<(Verdict, Duration)>>,
    /// What the last check has found.
    last: Mutex<Option<Sickness>>,
}

impl Diagnosis {
    pub(super) fn set_verdict(&self, verdict: Verdict) {
        *self.verdict.lock() = Some((verdict, boot_time()));
    }

    fn read_verdict<T>(&self, read: impl FnOnce(&Verdict) -> T) -> T {
        match &*self.verdict.lock() {
            Some((verdict, arrival)) if boot_time() < *arrival + VERDICT_LIFE => read(verdict),
            _ => read(&Verdict::default()),
        }
    }

    /// The `brokerId`s of the members with slow disks.
    pub(super) fn slow_members(&self) -> Vec<i64> {
        self.read_verdict(|verdict| verdict.slow.clone())
    }
}

impl Replication {
    /// How long the oldest unfinished append or sync has waited for the disk, ms.
    pub(crate) fn disk_stall_ms(&self) -> i64 {
        let of_sync = sync_monitor(&self.store).stall(boot_time()).as_millis() as i64;
        of_sync.max(self.store.log_store().append_lock_held_ms())
    }

    pub(crate) fn disk_hangs(&self) -> bool {
        self.disk_stall_ms() > HUNG_AFTER_MS
    }

    pub(crate) fn sync_times(&self) -> Option<SyncTimes> {
        sync_monitor(&self.store).times(boot_time())
    }

    /// For the report to the name servers.
    pub(super) fn vitals(&self) -> Vitals {
        // A slave that catches up has long syncs because they are large.
        if self.lag_problem().is_some() {
            sync_monitor(&self.store).reset_times();
        }
        let sends_wait_for_syncs = self.store.log_store().is_sync_flush();
        let sync_times = self.sync_times().filter(|_| sends_wait_for_syncs);
        Vitals::new(self.slaves.is_isolated(), self.disk_stall_ms(), sync_times)
    }

    pub(crate) fn sickness(&self) -> Option<Sickness> {
        if self.disk_hangs() {
            return Some(Sickness::HungDisk);
        }
        let id = self.identity.id;
        self.machine_health.read_verdict(|verdict| {
            if verdict.slow.contains(&id) {
                Some(Sickness::SlowDisk)
            } else {
                verdict
                    .unreachable
                    .contains(&id)
                    .then_some(Sickness::Unreachable)
            }
        })
    }

    /// The cause and the remedy of a sickness, for health and the log.
    pub(crate) fn describe(&self, sickness: Sickness) -> Problem {
        let root = self.config.get().store.store_path_root_dir.clone();
        let disk = format!(
            "the disk of {} on {}",
            root.display(),
            self.identity.address
        );
        match sickness {
            Sickness::HungDisk => {
                let reason = format!(
                    "{disk} hangs: a write has not finished within {} s. Check the volume, and whether its file system is frozen",
                    HUNG_AFTER_MS / 1000
                );
                Problem::new(Impact::NotReady, ProblemKind::Disk, reason)
            }
            Sickness::SlowDisk => {
                let (impact, effect) = match self.role.in_sync().contains(&self.identity.id) {
                    true => (Impact::Degraded, "Sends wait for it while the set needs it"),
                    false => (Impact::NotReady, "It is out of the in-sync set"),
                };
                let reason = format!(
                    "{disk} is slow: its syncs have taken over five times as long as those of the other members. {effect}. \
                     Check the volume and its other users; the member is trusted again 30 s to 8 min after its last slow syncs"
                );
                Problem::new(impact, ProblemKind::Disk, reason)
            }
            Sickness::Unreachable => {
                let reason = format!(
                    "the other members could not reach this broker at {} while it was master, so another one was elected. \
                     Check the firewall and the network of this machine",
                    self.identity.ha_address
                );
                Problem::new(Impact::Degraded, ProblemKind::Replication, reason)
            }
        }
    }

    /// Logs a change of the sickness, and applies it.
    pub(crate) fn check_sickness(&self) {
        let sickness = self.sickness();
        if std::mem::replace(&mut *self.machine_health.last.lock(), sickness) == sickness {
            return;
        }
        // A refusal makes producers look for the successor. Without one, it tells them what `SYNC_FLUSH` says by a timeout.
        let needs_refusal = self.role.is_elected() || !self.store.log_store().is_sync_flush();
        let refuses = sickness == Some(Sickness::HungDisk) && needs_refusal;
        let refusal = refuses.then(|| Refusal {
            path: self.config.get().store.store_path_root_dir.clone(),
            reason: "the disk hangs".to_owned(),
            until_restart: false,
        });
        // Before the log, which may hang too.
        set_disk_hung(&self.store, refusal);
        match sickness {
            Some(sickness) => tracing::error!("{}", self.describe(sickness).reason),
            None => tracing::warn!("this broker's machine counts as healthy again"),
        }
    }

    /// Checks until the broker stops. That takes a thread, because a frozen disk blocks those of the runtime.
    pub(crate) async fn watch_sickness(self: Arc<Self>) {
        let (_guard, ticks) = blocking_ticks(CHECK_INTERVAL);
        let ha = self.clone();
        self.tasks
            .spawn_blocking(move || ticks.for_each(|()| ha.check_sickness()));
        self.stopping.cancelled().await;
    }
}
