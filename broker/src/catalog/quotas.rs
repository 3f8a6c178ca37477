//! Applies and changes the quotas of accounts, which are attributes such as `send.rate=1000`. Topic and group quotas
//! are attributes of the topic or group instead.

use minimq_protocol::body::Attributes;
use minimq_protocol::catalog::accounts::QuotaEntry;
use minimq_protocol::catalog::content::Edits;
use minimq_protocol::catalog::map::Entry;
use minimq_protocol::catalog::setting::Kind;
use minimq_protocol::settings::attributes::Owner;

use super::apply::Batch;
use super::{Catalog, Requester};
use crate::base::Refusal;
use crate::log::PendingChange;
use crate::state::Change;

impl Catalog {
    pub(super) fn apply_quota(
        &self,
        account: &str,
        entry: Option<&Entry>,
        batch: &mut Batch<'_>,
    ) -> Result<(), Refusal> {
        let QuotaEntry { attributes, .. } =
            entry.map(Entry::decode).transpose()?.unwrap_or_default();
        if attributes != self.log.tables().account_quotas.attributes_of(account) {
            batch.push(Change::AccountQuota {
                account: account.to_owned(),
                attributes,
            });
        }
        Ok(())
    }

    pub(super) fn export_quotas(&self, settings: &mut Edits) {
        let table = &self.log.tables().account_quotas;
        for account in table.accounts() {
            settings.set(
                &account,
                &QuotaEntry {
                    attributes: table.attributes_of(&account),
                    ..QuotaEntry::default()
                },
            );
        }
    }

    /// Changes an account's quota in the catalog. In `changes`, `+key` sets an attribute and `-key` removes it.
    ///
    /// `precondition` can refuse the change. It runs once this broker has caught up with the catalog, and so knows all
    /// users.
    pub(crate) async fn change_quota(
        &self,
        account: &str,
        changes: &Attributes,
        requester: &dyn Requester,
        precondition: impl Fn() -> Result<(), Refusal> + Sync,
    ) -> Result<PendingChange, Refusal> {
        self.change_authorized(requester, |catalog, edits| {
            precondition()?;
            let mut quota: QuotaEntry = catalog.get(account)?.unwrap_or_default();
            let changes =
                Owner::Account.without_redundant_removals(Some(changes), &quota.attributes);
            quota.attributes = Owner::Account
                .apply_changes(Some(quota.attributes), &changes)?
                .unwrap_or_default();
            if quota == QuotaEntry::default() {
                edits.remove(Kind::AccountQuota, account);
            } else {
                self.quotas.check_room_for(account)?;
                edits.set(account, &quota);
            }
            Ok(())
        })
        .await
    }
}
