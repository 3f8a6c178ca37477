//! Detects faults of this broker's machine: its disk hangs or is slow, or its slaves could not reach it.
//!
//! The broker itself notices a hung disk. The other faults are found by comparing the members of the set. Each member
//! puts a `health_sample` into its heartbeats, and the name servers answer with a *verdict*: the ids of the slow and
//! the unreachable members.
//!
//! Nothing here waits for the disk, or for a lock that is held during a write.

use std::sync::Arc;
use std::time::Duration;

use minimq_common::ticks::blocking_ticks;
use minimq_protocol::replication::member_health::{
    HUNG_AFTER_MS, HealthSample, SyncTimes, UnhealthyMembers,
};
use minimq_protocol::report::health::{Impact, Problem, ProblemKind};
use minimq_store::Refusal;

use super::Replication;
use crate::base::{Mutex, boot_time};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A verdict has to expire, because the next leader of the name servers may run a release that sends no verdicts.
const VERDICT_TTL: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MachineFault {
    HungDisk,
    SlowDisk,
    /// The slaves could not reach this broker while it was master.
    Unreachable,
}

#[derive(Debug, Default)]
pub(crate) struct MachineHealth {
    /// The name servers' last verdict, and the [`boot_time`] of its arrival.
    verdict: Mutex<Option<(UnhealthyMembers, Duration)>>,
    last_fault: Mutex<Option<MachineFault>>,
}

impl MachineHealth {
    pub(super) fn set_verdict(&self, verdict: UnhealthyMembers) {
        *self.verdict.lock() = Some((verdict, boot_time()));
    }

    fn read_verdict<T>(&self, read: impl FnOnce(&UnhealthyMembers) -> T) -> T {
        match &*self.verdict.lock() {
            Some((verdict, arrival)) if boot_time() < *arrival + VERDICT_TTL => read(verdict),
            _ => read(&UnhealthyMembers::default()),
        }
    }

    pub(super) fn slow_members(&self) -> Vec<i64> {
        self.read_verdict(|verdict| verdict.slow.clone())
    }
}

impl Replication {
    /// How long the oldest unfinished append or sync has waited for the disk, ms.
    pub(crate) fn disk_stall_ms(&self) -> i64 {
        let fsync_stall_ms = self.store.sync_monitor().stall(boot_time()).as_millis() as i64;
        fsync_stall_ms.max(self.store.log_store().append_lock_held_ms())
    }

    pub(crate) fn disk_hangs(&self) -> bool {
        self.disk_stall_ms() > HUNG_AFTER_MS
    }

    pub(crate) fn sync_times(&self) -> Option<SyncTimes> {
        self.store.sync_monitor().times(boot_time())
    }

    /// The fsync times are included only with `SYNC_FLUSH`, where sends wait for them.
    pub(super) fn health_sample(&self) -> HealthSample {
        // Discard the fsync times of a slave that is catching up: its fsyncs are slow because they are large.
        if self.lag_problem().is_some() {
            self.store.sync_monitor().reset_times();
        }
        let sends_wait_for_syncs = self.store.log_store().is_sync_flush();
        let sync_times = self.sync_times().filter(|_| sends_wait_for_syncs);
        let keys = &self.config.get().store;
        // Times within `haSlowSyncMillis` never count as slow.
        let sync_times = sync_times.map(|times| times.tolerating(keys.ha_slow_sync_millis * 1000));
        let mut sample =
            HealthSample::new(self.slaves.is_isolated(), self.disk_stall_ms(), sync_times);
        sample.min_in_sync = keys.min_in_sync_replicas as i64;
        sample
    }

    pub(crate) fn machine_fault(&self) -> Option<MachineFault> {
        if self.disk_hangs() {
            return Some(MachineFault::HungDisk);
        }
        let id = self.identity.id;
        self.machine_health.read_verdict(|verdict| {
            if verdict.slow.contains(&id) {
                Some(MachineFault::SlowDisk)
            } else {
                verdict
                    .unreachable
                    .contains(&id)
                    .then_some(MachineFault::Unreachable)
            }
        })
    }

    pub(crate) fn describe_fault(&self, fault: MachineFault) -> Problem {
        let root = self.config.get().store.store_path_root_dir.clone();
        let disk = format!(
            "the disk of {} on {}",
            root.display(),
            self.identity.address
        );
        match fault {
            MachineFault::HungDisk => {
                let reason = format!(
                    "{disk} hangs: a write has not finished within {} s. Check the volume, and whether its file system \
                     is frozen",
                    HUNG_AFTER_MS / 1000
                );
                Problem::new(Impact::NotReady, ProblemKind::Disk, reason)
            }
            MachineFault::SlowDisk => {
                let (impact, effect) = match self.role.in_sync().contains(&self.identity.id) {
                    true => (Impact::Degraded, "Sends wait for it while the set needs it"),
                    false => (Impact::NotReady, "It is out of the in-sync set"),
                };
                let reason = format!(
                    "{disk} is slow: sends have waited over five times as long for its syncs as for those of the other \
                     members. {effect}. Check the volume and its other users; the member is trusted again 30 s to 8 \
                     min after its last slow syncs. To accept a slower kind of disk, start this member with `--set \
                     haSlowSyncMillis=MS`, above the time of its syncs"
                );
                Problem::new(impact, ProblemKind::Disk, reason)
            }
            MachineFault::Unreachable => {
                let reason = format!(
                    "the other members could not reach this broker at {} while it was master, so another one was \
                     elected. Check the firewall and the network of this machine",
                    self.identity.ha_address
                );
                Problem::new(Impact::Degraded, ProblemKind::Replication, reason)
            }
        }
    }

    /// Logs a change of the fault, and makes the store refuse writes while the disk hangs.
    pub(crate) fn check_machine_health(&self) {
        let fault = self.machine_fault();
        if std::mem::replace(&mut *self.machine_health.last_fault.lock(), fault) == fault {
            return;
        }
        // A flush timeout is not enough, because RocketMQ's producers count it as sent. A refusal makes them look for
        // another master.
        let refusal = (fault == Some(MachineFault::HungDisk)).then(|| Refusal {
            path: self.config.get().store.store_path_root_dir.clone(),
            reason: "the disk hangs".to_owned(),
            until_restart: false,
        });
        // Do this before logging, which may hang too.
        self.store.set_disk_hung(refusal);
        match fault {
            Some(fault) => tracing::error!("{}", self.describe_fault(fault).reason),
            None => tracing::warn!("this broker's machine counts as healthy again"),
        }
    }

    /// The check needs its own thread, because a frozen disk blocks the runtime's workers.
    pub(crate) async fn watch_machine_health(self: Arc<Self>) {
        // The ticks end when the guard is dropped.
        let (_guard, ticks) = blocking_ticks(CHECK_INTERVAL);
        let replication = self.clone();
        self.tasks
            .spawn_blocking(move || ticks.for_each(|()| replication.check_machine_health()));
        self.stopping.cancelled().await;
    }
}
