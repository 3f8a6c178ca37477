//! The table of quotas for each ACL account. Unlike the accounts themselves, quotas hold no secret, so they are stored
//! in the journal and slaves copy them.

use std::collections::BTreeMap;

use minimq_journal::Change;
use minimq_protocol::body::Attributes;

use crate::base::RwLock;

/// Maps an account's name to its quotas, as attributes. An account without quotas has no entry.
#[derive(Debug, Default)]
pub(crate) struct AccountQuotas(RwLock<BTreeMap<String, Attributes>>);

impl AccountQuotas {
    pub(crate) fn limit(&self, account: &str, key: &str) -> Option<i64> {
        self.0.read().get(account)?.get(key)?.parse().ok()
    }

    pub(crate) fn attributes_of(&self, account: &str) -> Attributes {
        self.0.read().get(account).cloned().unwrap_or_default()
    }

    pub(crate) fn accounts(&self) -> Vec<String> {
        self.0.read().keys().cloned().collect()
    }

    pub(crate) fn has_room_for(&self, account: &str, max: usize) -> bool {
        let by_account = self.0.read();
        by_account.len() < max || by_account.contains_key(account)
    }

    pub(super) fn set(&self, account: String, attributes: Attributes) {
        let mut by_account = self.0.write();
        if attributes.is_empty() {
            by_account.remove(&account);
        } else {
            by_account.insert(account, attributes);
        }
    }

    pub(crate) fn snapshot_items(&self) -> impl Iterator<Item = Vec<Change>> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_table_has_room_only_for_its_own_accounts() {
        let table = AccountQuotas::default();
        let quota = Attributes::from([("send.rate".to_owned(), "1".to_owned())]);
        for account in (0..10_000).map(|number| format!("app-{number}")) {
            assert!(table.has_room_for(&account, 10_000));
            table.set(account, quota.clone());
        }
        assert!(table.has_room_for("app-7", 10_000));
        assert!(!table.has_room_for("other", 10_000));
    }
}
