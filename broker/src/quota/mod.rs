//! Limits on the rates of topics, consumer groups and accounts, and on the sizes of topics. A limit is an attribute of
//! its *owner* in the broker's metadata tables, while usage is tracked only in this broker's memory.

mod consuming;
mod disk_share;
mod log_bytes;
mod meter;
mod sending;

use std::sync::Arc;

pub(crate) use consuming::Grant;
use disk_share::DiskShare;
pub(crate) use meter::Exceeded;
use meter::{Limit, Meter};
use minimq_protocol::body::{Attributes, QuotaUsage};
use minimq_protocol::settings::attributes::{
    Attribute, CONSUME_RATE, LOG_BYTES, Owner, SEND_BYTES, SEND_RATE,
};
use minimq_store::Store;
pub(crate) use sending::SendQuotas;
use tokio::time::Instant;

use crate::base::{HashMap, Refusal, RwLock};
use crate::log::{Log, PendingChange};
use crate::state::Change;

/// Maximum number of accounts with quotas. Needed because deleting an account does not delete its quota.
const MAX_ACCOUNTS: usize = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum QuotaKind {
    SendRate,
    SendBytes,
    ConsumeRate,
    LogBytes,
}

impl QuotaKind {
    const ALL: [Self; 4] = [
        Self::SendRate,
        Self::SendBytes,
        Self::ConsumeRate,
        Self::LogBytes,
    ];

    fn attribute(self) -> Attribute {
        match self {
            Self::SendRate => SEND_RATE,
            Self::SendBytes => SEND_BYTES,
            Self::ConsumeRate => CONSUME_RATE,
            Self::LogBytes => LOG_BYTES,
        }
    }
}

type MetersByName = HashMap<String, Arc<Meter>>;

pub(crate) struct Quotas {
    log: Arc<Log>,
    store: Arc<Store>,
    meters: RwLock<HashMap<(Owner, QuotaKind), MetersByName>>,
    disk_share: RwLock<Option<DiskShare>>,
}

impl Quotas {
    pub(crate) fn new(log: Arc<Log>, store: Arc<Store>) -> Self {
        Self {
            log,
            store,
            meters: RwLock::default(),
            disk_share: RwLock::default(),
        }
    }

    fn limit(&self, owner: Owner, name: &str, kind: QuotaKind) -> Option<Limit> {
        let of_attribute = self.limit_of_attribute(owner, name, kind);
        let disk_share = (owner == Owner::Topic && kind == QuotaKind::LogBytes)
            .then(|| self.disk_share_of(name))
            .flatten();
        let limits = [
            of_attribute.map(Limit::Attribute),
            disk_share.map(Limit::DiskShare),
        ];
        limits
            .into_iter()
            .flatten()
            .min_by_key(|limit| limit.amount())
    }

    fn limit_of_attribute(&self, owner: Owner, name: &str, kind: QuotaKind) -> Option<i64> {
        let tables = self.log.tables();
        let attribute = kind.attribute();
        let limit = match owner {
            Owner::Topic => tables
                .topics
                .with_entry(name, |item| attribute.number_in(&item.attributes))?,
            Owner::Group => tables
                .groups
                .with_entry(name, |item| attribute.number_in(&item.attributes))?,
            Owner::Account => tables.account_quotas.limit(name, attribute.key),
        };
        // A limit of 0 or less counts as no quota. A slave can have such a value if its master is RocketMQ or an early
        // release without a journal, because it then copies the master's tables without validating them.
        limit.filter(|limit| *limit > 0)
    }

    /// The meter of a quota, with the limit that the tables have now. `None` if there is no such quota.
    fn meter(&self, owner: Owner, name: &str, kind: QuotaKind) -> Option<Arc<Meter>> {
        let limit = self.limit(owner, name, kind)?;
        let known = self
            .meters
            .read()
            .get(&(owner, kind))
            .and_then(|meters| meters.get(name).cloned());
        let meter = known.unwrap_or_else(|| {
            let new = Arc::new(Meter::new(
                owner,
                name,
                kind,
                limit.amount(),
                Instant::now(),
            ));
            let mut all = self.meters.write();
            let meters = all.entry((owner, kind)).or_default();
            meters.entry(name.to_owned()).or_insert(new).clone()
        });
        meter.set_limit(limit);
        if kind == QuotaKind::LogBytes {
            self.measure_if_due(name, &meter);
        }
        Some(meter)
    }

    /// Drops the meters of quotas that no longer exist.
    pub(crate) fn forget_removed(&self) {
        let all = self.meters.read().clone();
        for ((owner, kind), meters) in all {
            for name in meters.keys() {
                if self.limit(owner, name, kind).is_none()
                    && let Some(meters) = self.meters.write().get_mut(&(owner, kind))
                {
                    meters.remove(name);
                }
            }
        }
    }

    pub(crate) fn usage(&self, is_visible: impl Fn(Owner, &str) -> bool) -> Vec<QuotaUsage> {
        let tables = self.log.tables();
        let mut topics = tables
            .topics
            .names_where(|topic| topic.attributes.is_some());
        topics.extend(self.topic_with_disk_share());
        let owners = [
            (Owner::Topic, topics),
            (
                Owner::Group,
                tables
                    .groups
                    .names_where(|group| group.attributes.is_some()),
            ),
            (Owner::Account, tables.account_quotas.accounts()),
        ];
        let mut all = Vec::new();
        for (owner, mut names) in owners {
            names.sort();
            names.dedup();
            for name in names.iter().filter(|name| is_visible(owner, name)) {
                let meters = QuotaKind::ALL
                    .into_iter()
                    .filter_map(|kind| self.meter(owner, name, kind));
                all.extend(meters.map(|meter| meter.usage(Instant::now())));
            }
        }
        // Nobody has set a share of the disk, so it is of interest only once it limits.
        all.retain(|usage| {
            !usage.is_disk_share || usage.limited > 0 || usage.stored >= Some(usage.limit)
        });
        all
    }

    pub(crate) fn check_room_for(&self, account: &str) -> Result<(), Refusal> {
        let table = &self.log.tables().account_quotas;
        if !table.has_room_for(account, MAX_ACCOUNTS) {
            return Err(Refusal::error(format!(
                "{MAX_ACCOUNTS} accounts have quotas, no more are allowed: remove those of deleted accounts"
            )));
        }
        Ok(())
    }

    /// In `changes`, `+key` sets and `-key` removes a quota.
    pub(crate) fn change_account(
        &self,
        account: &str,
        changes: &Attributes,
    ) -> Result<PendingChange, Refusal> {
        let durability = self.log.capture_durability().with_forced_fsync();
        let mut writer = self.log.writer()?;
        let table = &self.log.tables().account_quotas;
        let attributes = Owner::Account
            .apply_changes(Some(table.attributes_of(account)), changes)?
            .unwrap_or_default();
        self.check_room_for(account)?;
        writer.write([Change::AccountQuota {
            account: account.to_owned(),
            attributes,
        }])?;
        tracing::info!(account, ?changes, "quotas of an account changed");
        Ok(durability.for_change_ending_at(writer.end()))
    }
}
