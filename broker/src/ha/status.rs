//! The state of replication for operators: `mqadmin haStatus` (`DefaultHAService` of RocketMQ 5.x) and metrics.

use std::time::Duration;

use minimq_protocol::body::{HaClientRuntimeInfo, HaConnectionRuntimeInfo, HaRuntimeInfo};
use tokio::time::Instant;

use crate::base::Mutex;
use crate::log::slaves::Flow;

use super::Replication;

/// A slave's progress in copying its master's log.
#[derive(Debug, Default)]
pub(super) struct Progress(Mutex<CopyState>);

#[derive(Debug, Clone, Copy, Default)]
struct CopyState {
    /// Where the master's log ended when the slave last asked.
    master_end: i64,
    /// When the slave last received something from the master, ms.
    received_ms: i64,
    /// `received_ms` on the monotonic clock.
    received_at: Option<Instant>,
    /// When the slave last sent an acknowledgement, ms.
    acknowledged_ms: i64,
    throughput: Flow,
    /// Where the master's log ended when the slave connected. `None` while the master is unreachable.
    end_at_connect: Option<i64>,
    /// Since when every chunk from the master has suggested that more follows. `None` once the slave has caught up.
    backlog_since: Option<Instant>,
}

impl Progress {
    pub(super) fn record_connect(&self, master_end: i64) {
        let mut state = self.0.lock();
        state.master_end = master_end;
        state.end_at_connect = Some(master_end);
        state.backlog_since = None;
    }

    pub(super) fn record_master_unreachable(&self) {
        self.0.lock().end_at_connect = None;
    }

    pub(super) fn set_backlog(&self, has_more: bool) {
        let mut state = self.0.lock();
        state.backlog_since = has_more.then(|| state.backlog_since.unwrap_or_else(Instant::now));
    }

    pub(super) fn set_master_end(&self, end: i64) {
        self.0.lock().master_end = end;
    }

    pub(super) fn record_received(&self, bytes: usize, now_ms: i64) {
        let mut state = self.0.lock();
        let now = Instant::now();
        state.received_ms = now_ms;
        state.received_at = Some(now);
        state.throughput.add(bytes as u64, now);
    }

    pub(super) fn record_ack(&self, now_ms: i64) {
        self.0.lock().acknowledged_ms = now_ms;
    }
}

impl Replication {
    /// Describes the lag if this slave is too far behind to replace its master. `None` while the master is unreachable.
    pub(crate) fn lag_problem(&self) -> Option<String> {
        let config = self.config.get();
        let state = *self.master.progress.0.lock();
        let end_at_connect = state.end_at_connect.filter(|_| config.is_slave())?;
        let end = self.store.log().max_offset().get();
        let missing = state.master_end - end;
        if end < end_at_connect || missing > config.store.ha_slave_fallbehind_max {
            return Some(format!(
                "this slave is behind its master: it has yet to copy {missing} bytes of the log"
            ));
        }
        let limit = Duration::from_millis(config.store.ha_max_time_slave_not_catchup);
        let behind_for = state.backlog_since?.elapsed();
        (behind_for > limit).then(|| {
            format!(
                "this slave is behind its master: it has not reached the end of the log for {} s. Check its network \
                 and disk",
                behind_for.as_secs()
            )
        })
    }

    /// Whether this is a slave whose data may be stale, because its master may no longer wait for it.
    pub(crate) fn may_be_outdated(&self) -> bool {
        let config = self.config.get();
        if !config.is_slave() {
            return false;
        }
        // After this time a master drops a slave from the in-sync set.
        let limit = Duration::from_millis(config.store.ha_max_time_slave_not_catchup);
        let received_at = self.master.progress.0.lock().received_at;
        let is_silent = received_at.is_none_or(|at| at.elapsed() > limit);
        // A master does not wait for a slave that has left the in-sync set because of a machine fault, such as a
        // slow disk, even if the slave keeps up.
        let is_excluded =
            self.machine_fault().is_some() && !self.role.in_sync().contains(&self.identity.id);
        is_silent
            || is_excluded
            || self.master.replication_problem().is_some()
            || self.lag_problem().is_some()
    }

    /// Whether this broker has heard from its set within the duration of a lease. A slave must have heard from its
    /// master, and a master that needs a slave must have heard from a slave.
    pub(crate) fn is_in_touch(&self) -> bool {
        if !self.config.get().is_slave() {
            return !self.slaves.is_isolated();
        }
        let lease = self.slaves.lease();
        let received_at = self.master.progress.0.lock().received_at;
        // A slave that needs an operator counts too: it has reached its master, although it copies nothing.
        received_at.is_some_and(|at| at.elapsed() < lease) || self.master.needs_operator()
    }

    pub(crate) fn status(&self) -> HaRuntimeInfo {
        let end = self.store.log().max_offset().get();
        if self.config.get().is_slave() {
            let state = *self.master.progress.0.lock();
            let slave_info = HaClientRuntimeInfo {
                last_read_timestamp: state.received_ms,
                last_write_timestamp: state.acknowledged_ms,
                master_addr: self.master.places().map(|addresses| addresses.log),
                master_flush_offset: state.master_end.max(end),
                max_offset: end,
                transferred_byte_in_second: state.throughput.per_second(),
            };
            let no_master = slave_info.master_addr.is_none() && !self.role.uses_elections();
            return HaRuntimeInfo {
                ha_client_runtime_info: slave_info,
                needs_operator: self.master.needs_operator().then_some(true),
                trouble: self
                    .master
                    .trouble()
                    .or_else(|| no_master.then(|| super::master::NO_MASTER.to_owned()))
                    .or_else(|| self.log.journal_problem()),
                ..HaRuntimeInfo::default()
            };
        }
        let max_lag_bytes = self.config.get().store.ha_slave_fallbehind_max;
        let slaves = self.slaves.connected().into_iter();
        let slaves: Vec<_> = slaves
            .map(|(addr, slave)| {
                let diff = (end - slave.acknowledged).max(0);
                HaConnectionRuntimeInfo {
                    addr: addr.to_string(),
                    diff,
                    // A RocketMQ slave has no `member` id and is never in the in-sync set, so its lag decides.
                    in_sync: slave.in_sync || slave.member.is_none() && diff < max_lag_bytes,
                    slave_ack_offset: slave.acknowledged,
                    transfer_from_where: slave.sent,
                    transferred_byte_in_second: slave.flow.per_second(),
                }
            })
            .collect();
        let in_sync = slaves.iter().filter(|slave| slave.in_sync).count();
        HaRuntimeInfo {
            ha_connection_info: slaves,
            in_sync_slave_nums: i32::try_from(in_sync).unwrap_or(i32::MAX),
            master: true,
            master_commit_log_max_offset: end,
            trouble: self.slaves.trouble().or_else(|| self.log.journal_problem()),
            ..HaRuntimeInfo::default()
        }
    }
}
