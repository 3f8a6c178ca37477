//! The quotas of accounts. Unlike the accounts themselves they hold no secret, so they are in the journal and slaves copy them.

use std::collections::BTreeMap;

use minimq_protocol::body::Attributes;

use crate::base::RwLock;

use super::attributes::{SEND_BYTES, SEND_RATE, check_among};
use super::change::Change;
use super::group_attributes::{CONSUME_RATE, changed_for};

/// The attributes of each account that has any.
#[derive(Debug, Default)]
pub(crate) struct AccountQuotas(RwLock<BTreeMap<String, Attributes>>);

fn check(key: &str, value: &str) -> Result<(), String> {
    check_among(
        &[CONSUME_RATE, SEND_BYTES, SEND_RATE],
        "an account",
        key,
        value,
    )
}

impl AccountQuotas {
    pub(crate) fn limit(&self, account: &str, key: &str) -> Option<i64> {
        self.0.read().get(account)?.get(key)?.parse().ok()
    }

    pub(crate) fn accounts(&self) -> Vec<String> {
        self.0.read().keys().cloned().collect()
    }

    /// The attributes that an account would have after these changes.
    pub(crate) fn changed(
        &self,
        account: &str,
        changes: &Attributes,
    ) -> Result<Attributes, String> {
        let before = self.0.read().get(account).cloned();
        changed_for("account", check, before, changes).map(Option::unwrap_or_default)
    }

    pub(super) fn set(&self, account: String, attributes: Attributes) {
        let mut all = self.0.write();
        if attributes.is_empty() {
            all.remove(&account);
        } else {
            all.insert(account, attributes);
        }
    }

    /// The items of a snapshot.
    pub(crate) fn items(&self) -> impl Iterator<Item = Vec<Change>> {
        self.accounts().into_iter().filter_map(|account| {
            let attributes = self.0.read().get(&account)?.clone();
            Some(vec![Change::AccountQuota {
                account,
                attributes,
            }])
        })
    }

    pub(super) fn swap(&self, other: &Self) {
        self.0.swap(&other.0);
    }
}
