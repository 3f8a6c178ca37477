//! Applies the in-sync set to the store. After each acknowledgement or other change, `ReplicationGate::update` derives
//! two restrictions from it:
//!
//! - Reads. The log's *dispatch cap*, which is set only here, keeps unconfirmed messages out of the consume queues. A
//!   slave takes its cap from its master.
//! - Writes. Sends are refused while too few brokers are in sync. They are also refused unless this master has a
//!   running lease from every slave that could be elected, since there might otherwise be two masters.

use std::collections::{BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use minimq_store::{Member, PhysicalOffset, Refusal, Store};
use tokio::time::Instant;

use super::in_sync::{InSync, SyncInputs, usable_lease};
use crate::base::boot_time;
use crate::config::{BrokerConfig, BrokerRole, WhenAlone};

/// The most by which one update advances `running_time`. A longer pause between two updates means that this process was
/// stalled, and must not count as lag of its slaves.
const MAX_TIME_STEP: Duration = Duration::from_secs(1);

/// Whether this master may have lost the end of its log in a power cut. It must then copy that end back from its slaves
/// before it lets them replicate.
pub(crate) fn must_restore(config: &BrokerConfig, store: &Store) -> bool {
    config.restores_from_slaves()
        && store
            .log_store()
            .epochs()
            .is_some_and(|epoch_state| !epoch_state.intact)
}

#[derive(Debug, Default)]
pub(crate) struct ReplicationGate {
    /// `None` only in tests.
    store: Option<Arc<Store>>,
    in_sync: InSync,
    /// `None`: this broker is a slave.
    role: Option<BrokerRole>,
    uses_elections: bool,
    when_alone: WhenAlone,
    must_restore: bool,
    /// `storePathRootDir`, which refusals name.
    root: PathBuf,
    max_lag: Duration,
    min_in_sync_replicas: usize,
    pub(super) lease: Duration,
    /// When the lease from each slave expires, on the [`boot_time`] clock, by `brokerId`.
    leases: HashMap<i64, Duration>,
    /// The offset up to which consumers may read; `None`: no limit.
    confirmed_limit: Option<i64>,
    pub(super) refusing_sends_since: Option<Instant>,
    /// The clock for measuring lag: elapsed time without the stalls of this process.
    running_time: Duration,
    last_update: Option<Instant>,
}

impl ReplicationGate {
    pub(crate) fn new(
        store: Arc<Store>,
        config: &BrokerConfig,
        when_alone: WhenAlone,
        lease: Duration,
    ) -> Self {
        let mut gate = Self {
            store: Some(store.clone()),
            uses_elections: config.store.enable_controller_mode,
            when_alone,
            lease,
            ..Self::default()
        };
        gate.configure(config);
        // Restore the dispatch cap from the saved high watermark (`shown`): messages that were hidden before the
        // restart are still unconfirmed.
        store
            .log()
            .set_dispatch_cap(store.log_store().epochs().and_then(|epochs| epochs.shown));
        if !config.is_slave() {
            gate.become_master(config.store.broker_role);
        }
        gate
    }

    pub(crate) fn configure(&mut self, config: &BrokerConfig) {
        self.must_restore = self
            .store
            .as_ref()
            .is_some_and(|store| must_restore(config, store));
        let config = &config.store;
        self.root.clone_from(&config.store_path_root_dir);
        self.max_lag = Duration::from_millis(config.ha_max_time_slave_not_catchup);
        self.min_in_sync_replicas = config.min_in_sync_replicas;
    }

    /// If sends wait for fsyncs, tells the in-sync set how long an fsync takes here. A joining slave is allowed extra
    /// lag for that time.
    pub(crate) fn measure_syncs(&mut self) {
        let store = (self.store.as_ref()).filter(|store| store.log_store().is_sync_flush());
        let sync_time = store.and_then(|store| store.sync_monitor().latest_time());
        self.in_sync.set_sync_time(sync_time.unwrap_or_default());
    }

    fn min_in_sync(&self) -> usize {
        if self.role.is_some() {
            self.min_in_sync_replicas
        } else {
            1
        }
    }

    /// Whether consumers see only confirmed messages. With elections, this holds even for an `ASYNC_MASTER`. A failover
    /// can lose unconfirmed messages and reuse their offsets, so a consumer that had read them would skip the new
    /// messages at those offsets.
    fn hides_unconfirmed(&self) -> bool {
        self.role
            .is_some_and(|role| role == BrokerRole::SyncMaster || self.uses_elections)
    }

    pub(crate) fn become_master(&mut self, role: BrokerRole) {
        self.role = Some(role);
        let Some(store) = self.store.clone() else {
            return;
        };
        let high_watermark = store.log().dispatch_limit().get();
        let inputs = self.inputs(&store);
        self.in_sync.start_as_master(&inputs);
        if self.hides_unconfirmed() {
            self.in_sync.resume(high_watermark, &inputs);
        }
        // Keep a limit only if there are unconfirmed messages to hide. `update` sets one when a slave joins.
        self.confirmed_limit = Some(high_watermark)
            .filter(|high_watermark| self.hides_unconfirmed() && *high_watermark < inputs.end);
        if self.confirmed_limit.is_none() {
            // Remove the cap that this broker had as a slave. It would hide all new messages.
            store.log().set_dispatch_cap(None);
        }
    }

    /// Drops the in-sync set and the leases. The dispatch cap is kept, so unconfirmed messages stay hidden until the
    /// new master confirms them.
    pub(crate) fn become_slave(&mut self) {
        self.role = None;
        self.confirmed_limit = None;
        self.in_sync = InSync::default();
        self.leases.clear();
        self.update(None);
    }

    pub(crate) fn set_confirmed_by_master(&self, confirmed: Option<PhysicalOffset>) {
        debug_assert!(self.role.is_none());
        if let Some(store) = &self.store {
            store.log().set_dispatch_cap(confirmed);
        }
    }

    /// The version of the in-sync set that the name servers have committed, and the ids of the slaves that this master
    /// proposes for the next version.
    pub(crate) fn propose(&mut self) -> Option<(i64, BTreeSet<i64>)> {
        // Propose nothing before becoming master. A newly elected broker first waits for the old master's lease to end.
        // It has no slaves yet, and would propose to remove them all.
        self.role?;
        self.in_sync.propose(self.min_in_sync())
    }

    fn inputs(&self, store: &Store) -> SyncInputs {
        SyncInputs {
            end: store.log().max_offset().get(),
            time: self.running_time,
            max_lag: self.max_lag,
            min_in_sync: self.min_in_sync(),
        }
    }

    /// Updates the in-sync set and the store for the current time. `ack` is a slave and the log offset that it has just
    /// acknowledged, if any.
    pub(crate) fn update(&mut self, ack: Option<(Member, i64)>) {
        let Some(store) = self.store.clone() else {
            return;
        };
        let log = store.log();
        let last_update = self.last_update.replace(Instant::now());
        self.running_time +=
            last_update.map_or(Duration::ZERO, |then| then.elapsed().min(MAX_TIME_STEP));
        let inputs = self.inputs(&store);
        match ack {
            Some((member, end)) if self.role.is_some() => {
                self.in_sync.record_ack(member, end, &inputs)
            }
            _ => self.in_sync.update(&inputs),
        }
        let mut limit = self
            .in_sync
            .confirmed_limit(self.min_in_sync())
            .filter(|_| self.hides_unconfirmed());
        if let (None, Some(confirmed)) = (self.confirmed_limit, limit) {
            log.set_dispatch_cap(Some(PhysicalOffset(confirmed)));
            // There was no limit until now, for example because no slave had joined. Consumers may have read the whole
            // log, so all of it has to count as confirmed. The cap is set before the log's end is read, so that no
            // later message can become visible.
            self.in_sync.confirm(log.max_offset().get());
            limit = self.in_sync.confirmed_limit(self.min_in_sync());
        }
        if limit != self.confirmed_limit {
            log.set_dispatch_cap(limit.map(PhysicalOffset));
            self.confirmed_limit = limit;
        }
        if self.role.is_some() {
            store.raise_confirmed(limit.unwrap_or(inputs.end));
        }
        let reason = self.refusal_reason();
        let was_refusing = self.refusing_sends_since.is_some();
        if was_refusing != reason.is_some() {
            self.refusing_sends_since = reason.is_some().then(Instant::now);
            let refusal = reason.map(|reason| Refusal {
                path: self.root.clone(),
                reason,
                until_restart: false,
            });
            store.log_store().gate().set_few_copies(refusal);
        }
    }

    fn refusal_reason(&self) -> Option<String> {
        let now = boot_time();
        let lacks_lease = |id: &i64| self.leases.get(id).is_none_or(|until| *until <= now);
        if self.role.is_some()
            && let Some(id) = self.in_sync.electable_slaves().find(lacks_lease)
        {
            return Some(format!(
                "the broker with brokerId={id} is silent and may have been elected master in the place of this one; \
                 this one goes on when that broker answers, or when the name servers have removed it from the in-sync \
                 set"
            ));
        }
        let in_sync_count = self.in_sync.broker_count();
        let min_in_sync = self.min_in_sync();
        if self.must_restore && in_sync_count >= min_in_sync {
            return Some("after a power cut, this master first asks its slaves for its last messages: try again in a \
                         few seconds".into());
        }
        (in_sync_count < min_in_sync).then(|| {
            format!(
                "{in_sync_count} of {min_in_sync} brokers are in sync (minInSyncReplicas): more slaves must be \
                 connected, and have all messages. If the set is meant to have fewer brokers, lower that key"
            )
        })
    }

    /// Renews the lease from a slave that has acknowledged the frame sent at `sent_ms`, on the `boot_time` clock.
    pub(crate) fn renew_lease(&mut self, member: Member, sent_ms: i64) {
        let sent = Duration::from_millis(u64::try_from(sent_ms).unwrap_or(0));
        self.leases
            .insert(member.broker_id, sent + usable_lease(self.lease));
    }

    pub(super) fn lease_left(&self) -> Option<Duration> {
        let now = boot_time();
        self.leases
            .values()
            .filter(|until| **until > now)
            .map(|until| *until - now)
            .min()
    }

    /// Whether this master needs a slave, but has no running lease from any.
    pub(super) fn is_isolated(&self) -> bool {
        self.min_in_sync() > 1 && self.lease_left().is_none()
    }

    pub(crate) fn in_sync(&mut self) -> &mut InSync {
        &mut self.in_sync
    }

    /// True if there is a mini-MQ slave to wait for, or if sends need no slave. Sends then wait for this gate's
    /// `replicated_offset`. Otherwise they wait for a RocketMQ slave, which is never in the in-sync set.
    pub(crate) fn decides_send_completion(&self) -> bool {
        !self.in_sync.is_alone() || self.needs_no_slave()
    }

    /// Whether sends succeed without a slave. False after a step-down: this broker then has no slaves, but must not
    /// confirm anything.
    fn needs_no_slave(&self) -> bool {
        self.when_alone == WhenAlone::Succeeds && self.role.is_some() && self.min_in_sync() == 1
    }

    /// The offset up to which enough members have the log.
    pub(crate) fn replicated_offset(&self) -> i64 {
        if self.needs_no_slave() {
            // Without a limit the master is alone, and every send is complete at once.
            return self
                .in_sync
                .confirmed_limit(self.min_in_sync())
                .unwrap_or(i64::MAX);
        }
        self.in_sync.replicated_offset(self.min_in_sync())
    }

    pub(crate) fn confirmed_limit(&self) -> Option<i64> {
        match (self.role, &self.store) {
            // A master that has stepped down may still be sending its log and this offset to a slave. `None` would
            // declare the whole log confirmed, so report the current cap.
            (None, Some(store)) => Some(store.log().dispatch_limit().get()),
            _ => self.confirmed_limit,
        }
    }

    pub(crate) fn is_in_sync(&self, member: Member) -> bool {
        self.in_sync.members().any(|other| other == member)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_elected_broker_proposes_nothing_before_it_leads() {
        let mut gate = ReplicationGate::default();
        let (version, slave_ids) = (1, [1, 2]);
        gate.in_sync().apply_committed(version, slave_ids.into());
        // Neither slave has connected, and more than `max_lag` has passed.
        gate.in_sync().update(&SyncInputs {
            end: 0,
            time: Duration::from_secs(6),
            max_lag: Duration::from_secs(3),
            min_in_sync: 1,
        });
        assert_eq!(gate.propose(), None);
        assert!(!gate.in_sync().proposes_change());
    }
}
