//! Applies the in-sync set to the store: hides unconfirmed messages, and refuses sends while too few brokers are in sync.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use minimq_store::{Member, PhysicalOffset, Refusal, Store};

use crate::config::{BrokerConfig, BrokerRole};

use super::super::elections::{RELIED_ON, boot_time};
use super::super::in_sync::{InSync, Now};

/// Longer gaps between updates count as this long: this process was stalled, not its slaves.
const LONGEST_STEP: Duration = Duration::from_secs(1);

/// The in-sync set of this broker's store; without a store, in tests, there is none.
#[derive(Debug, Default)]
pub(super) struct Set {
    store: Option<Arc<Store>>,
    in_sync: InSync,
    /// Only under `SYNC_MASTER` sends wait for slaves, and consumers see only what is confirmed.
    role: Option<BrokerRole>,
    /// `storePathRootDir`.
    root: PathBuf,
    patience: Duration,
    least: usize,
    /// Until when slaves that may be elected do not become master, as [`boot_time`], by `brokerId`.
    leases: HashMap<i64, Duration>,
    /// What consumers see is limited to this.
    limit: Option<i64>,
    /// Producers are refused.
    is_shut: bool,
    passed: Duration,
    looked: Option<Instant>,
}

impl Set {
    pub(super) fn new(store: Arc<Store>) -> Self {
        Self {
            store: Some(store),
            ..Self::default()
        }
    }

    /// Applies the configuration.
    pub(super) fn configure(&mut self, keys: &BrokerConfig) {
        let keys = &keys.store;
        let before = self.role.replace(keys.broker_role);
        if self.role != before {
            self.begin(keys.broker_role, before.is_none());
        }
        self.root.clone_from(&keys.store_path_root_dir);
        self.patience = Duration::from_millis(keys.ha_max_time_slave_not_catchup);
        self.least = match keys.broker_role {
            BrokerRole::SyncMaster => keys.min_in_sync_replicas,
            BrokerRole::AsyncMaster | BrokerRole::Slave => 1,
        };
    }

    /// This broker starts, or was promoted: what its consumers have not seen is not confirmed yet.
    fn begin(&mut self, role: BrokerRole, starts: bool) {
        let Some(store) = self.store.clone() else {
            return;
        };
        let log = store.log();
        let now = self.now(&store);
        self.in_sync.begin(&now);
        if role == BrokerRole::AsyncMaster {
            return log.set_dispatch_cap(None);
        }
        if starts {
            let epochs = store.log_store().epochs();
            log.set_dispatch_cap(epochs.and_then(|epochs| epochs.shown));
        }
        if role == BrokerRole::SyncMaster {
            let (shown, now) = (log.dispatch_limit().get(), self.now(&store));
            self.in_sync.resume(shown, &now);
            self.limit = (shown < now.end).then_some(shown);
            if self.limit.is_none() {
                // The cap from the time as a slave would hide all new messages.
                log.set_dispatch_cap(None);
            }
        }
    }

    fn now(&self, store: &Store) -> Now {
        Now {
            end: store.log().max_offset().get(),
            time: self.passed,
            patience: self.patience,
            least: self.least,
        }
    }

    /// Updates the set for the current time. `heard` is a slave's acknowledgement, if one arrived.
    pub(super) fn update(&mut self, heard: Option<(Member, i64)>) {
        let Some(store) = self.store.clone() else {
            return;
        };
        let log = store.log();
        let looked = self.looked.replace(Instant::now());
        self.passed += looked.map_or(Duration::ZERO, |then| then.elapsed().min(LONGEST_STEP));
        let now = self.now(&store);
        match heard {
            Some((member, end)) => self.in_sync.hears(member, end, &now),
            None => self.in_sync.pass(&now),
        }
        let is_sync = self.role == Some(BrokerRole::SyncMaster);
        let mut limit = self.in_sync.limit(self.least).filter(|_| is_sync);
        if let (None, Some(confirmed)) = (self.limit, limit) {
            log.set_dispatch_cap(Some(PhysicalOffset(confirmed)));
            // More may have been shown before.
            self.in_sync.confirm(log.max_offset().get());
            limit = self.in_sync.limit(self.least);
        }
        if limit != self.limit {
            log.set_dispatch_cap(limit.map(PhysicalOffset));
            self.limit = limit;
        }
        let reason = self.why_shut();
        if self.is_shut != reason.is_some() {
            self.is_shut = reason.is_some();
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
        let is_silent = |id: &i64| self.leases.get(id).is_none_or(|until| *until < now);
        if self.role.is_some_and(|role| role != BrokerRole::Slave)
            && let Some(id) = self.in_sync.may_take_over().find(is_silent)
        {
            return Some(format!(
                "the broker with brokerId={id} is silent and may have been elected master in the place of this one; this one \
                 goes on when that broker answers, or when the name servers have removed it from the in-sync set"
            ));
        }
        let (there, least) = (self.in_sync.brokers(), self.least);
        (there < least).then(|| {
            format!(
                "{there} of {least} brokers are in sync (minInSyncReplicas): more slaves must be connected, and have all messages"
            )
        })
    }

    /// A slave answers what was sent at `time`, ms since the start of this machine. So it does not become master for a while.
    pub(super) fn renew_lease(&mut self, member: Member, time: i64) {
        let sent = Duration::from_millis(u64::try_from(time).unwrap_or(0));
        self.leases.insert(member.broker_id, sent + RELIED_ON);
    }

    pub(super) fn in_sync(&mut self) -> &mut InSync {
        &mut self.in_sync
    }

    /// Whether sends wait for mini-MQ slaves.
    pub(super) fn is_waited_for(&self) -> bool {
        !self.in_sync.is_alone()
    }

    /// The offset up to which enough mini-MQ slaves have the log.
    pub(super) fn copied(&self) -> i64 {
        self.in_sync.copied(self.least)
    }

    /// Consumers see the log up to here; `None`: all of it.
    pub(super) fn limit(&self) -> Option<i64> {
        self.limit
    }

    pub(super) fn has(&self, member: Member) -> bool {
        self.in_sync.members().any(|other| other == member)
    }
}
