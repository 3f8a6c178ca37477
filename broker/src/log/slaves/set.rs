//! Applies the in-sync set to the store: hides unconfirmed messages, and refuses sends while too few brokers are in sync.
//! Nothing else limits what consumers see, on a master or on a slave.

use std::collections::{BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use minimq_store::{Member, PhysicalOffset, Refusal, Store};
use tokio::time::Instant;

use crate::base::boot_time;
use crate::config::{BrokerConfig, BrokerRole, WhenAlone};

use super::in_sync::{InSync, Now, relied_on};

/// Longer gaps between updates count as this long: this process was stalled, not its slaves.
const LONGEST_STEP: Duration = Duration::from_secs(1);

/// Whether this master has to ask its slaves for the end of its log before it admits them.
pub(crate) fn must_restore(keys: &BrokerConfig, store: &Store) -> bool {
    keys.restores_from_slaves() && store.log_store().epochs().is_some_and(|own| !own.intact)
}

/// The in-sync set of this broker's store; without a store, in tests, there is none.
#[derive(Debug, Default)]
pub(crate) struct Set {
    store: Option<Arc<Store>>,
    in_sync: InSync,
    /// `None`: this broker is a slave.
    role: Option<BrokerRole>,
    /// Whether name servers elect the master.
    is_elected: bool,
    when_alone: WhenAlone,
    must_restore: bool,
    /// `storePathRootDir`.
    root: PathBuf,
    patience: Duration,
    /// `minInSyncReplicas`.
    least_if_master: usize,
    /// How long each acknowledgement keeps its slave from becoming master.
    lease: Duration,
    /// Until when slaves that may be elected do not become master, as [`boot_time`], by `brokerId`.
    leases: HashMap<i64, Duration>,
    /// What consumers see is limited to this.
    limit: Option<i64>,
    /// Since when producers are refused.
    pub(super) shut_since: Option<Instant>,
    passed: Duration,
    looked: Option<Instant>,
}

impl Set {
    /// For a broker that starts.
    pub(crate) fn new(
        store: Arc<Store>,
        keys: &BrokerConfig,
        when_alone: WhenAlone,
        lease: Duration,
    ) -> Self {
        let mut set = Self {
            store: Some(store.clone()),
            is_elected: keys.store.enable_controller_mode,
            when_alone,
            lease,
            ..Self::default()
        };
        set.configure(keys);
        // What its consumers have not seen is not confirmed yet.
        store
            .log()
            .set_dispatch_cap(store.log_store().epochs().and_then(|epochs| epochs.shown));
        if !keys.is_slave() {
            set.lead(keys.store.broker_role);
        }
        set
    }

    /// Applies the configuration.
    pub(crate) fn configure(&mut self, keys: &BrokerConfig) {
        self.must_restore = self
            .store
            .as_ref()
            .is_some_and(|store| must_restore(keys, store));
        let keys = &keys.store;
        self.root.clone_from(&keys.store_path_root_dir);
        self.patience = Duration::from_millis(keys.ha_max_time_slave_not_catchup);
        self.least_if_master = keys.min_in_sync_replicas;
    }

    /// How many brokers must be in sync.
    fn least(&self) -> usize {
        if self.role.is_some() {
            self.least_if_master
        } else {
            1
        }
    }

    /// Whether consumers see only what is confirmed. In an elected set they do under `ASYNC_MASTER` too: a failover gives the
    /// offsets of lost messages to new ones, and a consumer that had read the lost ones would skip these.
    fn hides(&self) -> bool {
        self.role
            .is_some_and(|role| role == BrokerRole::SyncMaster || self.is_elected)
    }

    /// This broker is master from now on.
    pub(crate) fn lead(&mut self, role: BrokerRole) {
        self.role = Some(role);
        let Some(store) = self.store.clone() else {
            return;
        };
        let shown = store.log().dispatch_limit().get();
        let now = self.now(&store);
        self.in_sync.begin(&now);
        if self.hides() {
            self.in_sync.resume(shown, &now);
        }
        self.limit = Some(shown).filter(|shown| self.hides() && *shown < now.end);
        if self.limit.is_none() {
            // The cap from the time as a slave would hide all new messages.
            store.log().set_dispatch_cap(None);
        }
    }

    /// This broker is a slave from now on. What was hidden stays so until its master confirms it.
    pub(crate) fn follow(&mut self) {
        self.role = None;
        self.limit = None;
        self.in_sync = InSync::default();
        self.leases.clear();
        self.update(None);
    }

    /// On a slave: consumers may read up to here; `None`: all of the log.
    pub(crate) fn master_confirms(&self, confirmed: Option<PhysicalOffset>) {
        debug_assert!(self.role.is_none());
        if let Some(store) = &self.store {
            store.log().set_dispatch_cap(confirmed);
        }
    }

    /// See [`InSync::propose`].
    pub(crate) fn propose(&mut self) -> Option<(i64, BTreeSet<i64>)> {
        // A broker that is elected but waits for the end of its lease has no slaves yet, and would propose to remove them all.
        self.role?;
        self.in_sync.propose(self.least())
    }

    fn now(&self, store: &Store) -> Now {
        Now {
            end: store.log().max_offset().get(),
            time: self.passed,
            patience: self.patience,
            least: self.least(),
        }
    }

    /// Updates the set for the current time. `heard` is a slave's acknowledgement, if one arrived.
    pub(crate) fn update(&mut self, heard: Option<(Member, i64)>) {
        let Some(store) = self.store.clone() else {
            return;
        };
        let log = store.log();
        let looked = self.looked.replace(Instant::now());
        self.passed += looked.map_or(Duration::ZERO, |then| then.elapsed().min(LONGEST_STEP));
        let now = self.now(&store);
        match heard {
            Some((member, end)) if self.role.is_some() => self.in_sync.hears(member, end, &now),
            _ => self.in_sync.pass(&now),
        }
        let mut limit = self.in_sync.limit(self.least()).filter(|_| self.hides());
        if let (None, Some(confirmed)) = (self.limit, limit) {
            log.set_dispatch_cap(Some(PhysicalOffset(confirmed)));
            // More may have been shown before.
            self.in_sync.confirm(log.max_offset().get());
            limit = self.in_sync.limit(self.least());
        }
        if limit != self.limit {
            log.set_dispatch_cap(limit.map(PhysicalOffset));
            self.limit = limit;
        }
        if self.role.is_some() {
            minimq_store::internal::raise_confirmed(&store, limit.unwrap_or(now.end));
        }
        let reason = self.why_shut();
        if self.shut_since.is_some() != reason.is_some() {
            self.shut_since = reason.is_some().then(Instant::now);
            let refusal = reason.map(|reason| Refusal {
                path: self.root.clone(),
                reason,
                until_restart: false,
            });
            store.log_store().gate().set_few_copies(refusal);
        }
    }

    /// Why no messages are accepted.
    fn why_shut(&self) -> Option<String> {
        let now = boot_time();
        let is_silent = |id: &i64| self.leases.get(id).is_none_or(|until| *until <= now);
        if self.role.is_some()
            && let Some(id) = self.in_sync.may_take_over().find(is_silent)
        {
            return Some(format!(
                "the broker with brokerId={id} is silent and may have been elected master in the place of this one; this one \
                 goes on when that broker answers, or when the name servers have removed it from the in-sync set"
            ));
        }
        let there = self.in_sync.brokers();
        let least = self.least();
        if self.must_restore && there >= least {
            return Some("after a power cut, this master first asks its slaves for its last messages: try again in a few seconds".into());
        }
        (there < least).then(|| {
            format!(
                "{there} of {least} brokers are in sync (minInSyncReplicas): more slaves must be connected, and have all messages"
            )
        })
    }

    /// A slave answers what was sent at `time`, ms since the start of this machine. So it does not become master for a while.
    pub(crate) fn renew_lease(&mut self, member: Member, time: i64) {
        let sent = Duration::from_millis(u64::try_from(time).unwrap_or(0));
        self.leases
            .insert(member.broker_id, sent + relied_on(self.lease));
    }

    /// The time until the first of the running leases ends.
    pub(super) fn lease_left(&self) -> Option<Duration> {
        let now = boot_time();
        self.leases
            .values()
            .filter(|until| **until > now)
            .map(|until| *until - now)
            .min()
    }

    pub(super) fn is_isolated(&self) -> bool {
        self.least() > 1 && self.lease_left().is_none()
    }

    pub(crate) fn in_sync(&mut self) -> &mut InSync {
        &mut self.in_sync
    }

    /// Whether this set decides when a send is complete. Otherwise only a slave of RocketMQ can.
    pub(crate) fn is_waited_for(&self) -> bool {
        !self.in_sync.is_alone() || self.needs_no_slave()
    }

    /// A master that has stepped down has no slaves either, but must not confirm anything.
    fn needs_no_slave(&self) -> bool {
        self.when_alone == WhenAlone::Succeeds && self.role.is_some() && self.least() == 1
    }

    /// The offset up to which enough members have the log.
    pub(crate) fn copied(&self) -> i64 {
        if self.needs_no_slave() {
            return self.in_sync.limit(self.least()).unwrap_or(i64::MAX);
        }
        self.in_sync.copied(self.least())
    }

    /// Consumers see the log up to here; `None`: all of it.
    pub(crate) fn limit(&self) -> Option<i64> {
        match (self.role, &self.store) {
            // A master that has stepped down may still write to a slave, and must not confirm the rest of its log.
            (None, Some(store)) => Some(store.log().dispatch_limit().get()),
            _ => self.limit,
        }
    }

    pub(crate) fn has(&self, member: Member) -> bool {
        self.in_sync.members().any(|other| other == member)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_elected_broker_proposes_nothing_before_it_leads() {
        let mut set = Set::default();
        set.in_sync().agree(1, [1, 2].into());
        set.in_sync().pass(&Now {
            end: 0,
            time: Duration::from_secs(6),
            patience: Duration::from_secs(3),
            least: 1,
        });
        assert_eq!(set.propose(), None);
        assert!(!set.in_sync().proposes_change());
    }
}
