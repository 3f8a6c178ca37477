//! Applies each kind of catalog entry to the broker's metadata tables, and exports those tables as entries.

use minimq_protocol::catalog::content::Edits;
use minimq_protocol::catalog::entries::SetEntry;
use minimq_protocol::catalog::map::Entry;
use minimq_protocol::catalog::setting::Kind;
use minimq_protocol::replication::standby::FENCED;

use super::Catalog;
use super::apply::Batch;
use crate::base::Refusal;
use crate::state::Change;

/// The kinds that are stored in the journal, in the order in which they are applied. Topics come last, so that none is
/// served before its filters and groups exist.
pub(super) const JOURNALLED: [Kind; 12] = [
    Kind::Fence,
    Kind::Set,
    Kind::BrokerKey,
    Kind::Mark, // A tombstone.
    Kind::DroppedMarks,
    Kind::UserDeletions,
    Kind::Signers,
    Kind::AccountQuota,
    Kind::Filter,
    Kind::Attachment,
    Kind::Group,
    Kind::Topic,
];

pub(super) fn is_journalled(kind: Kind) -> bool {
    JOURNALLED.contains(&kind)
}

/// Whether an entry of this kind enters the local copy only after it was applied. `add_to_batch` gives the reasons.
pub(super) fn is_stored_when_applied(kind: Kind) -> bool {
    matches!(kind, Kind::Mark | Kind::BrokerKey)
}

impl Catalog {
    /// Adds to `batch` the changes that make the tables agree with `entry`, or with its removal if it is `None`. The
    /// caller holds the journal's write lock. After an error, the changes added so far are still written, and the entry
    /// remains to be applied later.
    pub(super) fn apply_entry(
        &self,
        kind: Kind,
        name: &str,
        entry: Option<&Entry>,
        batch: &mut Batch<'_>,
    ) -> Result<(), Refusal> {
        match kind {
            Kind::Set => self.apply_set(name, entry, batch),
            Kind::BrokerKey => self.apply_broker_key(name, entry, batch),
            Kind::Mark => self.apply_tombstone(name, entry, batch),
            Kind::Topic => self.apply_topic(name, entry, batch),
            Kind::Group => self.apply_group(name, entry, batch),
            Kind::AccountQuota => self.apply_quota(name, entry, batch),
            Kind::Filter => self.apply_filter(name, entry, batch),
            Kind::Attachment => self.apply_attachment(name, entry, batch),
            Kind::Fence => {
                match (self.log.catch_up.is_fenced(), entry) {
                    (false, Some(_)) => tracing::warn!("{FENCED}"),
                    (true, None) => tracing::warn!("this site is no longer fenced"),
                    _ => {}
                }
                Ok(())
            }
            // These kinds change no table.
            Kind::DroppedMarks | Kind::User | Kind::UserDeletions | Kind::Signers => Ok(()),
        }
    }

    pub(super) fn local_settings(&self) -> Edits {
        let mut settings = Edits::default();
        self.export_topics(&mut settings);
        self.export_groups(&mut settings);
        self.export_users(&mut settings);
        self.export_quotas(&mut settings);
        self.export_filters(&mut settings);
        self.export_broker_keys(&mut settings);
        settings
    }

    /// Bumps the topic table's version if this set's own entry has changed, so that the broker registers again. The
    /// set's state (such as draining) determines the topic permissions that it registers.
    fn apply_set(
        &self,
        name: &str,
        entry: Option<&Entry>,
        batch: &mut Batch<'_>,
    ) -> Result<(), Refusal> {
        if name == self.identity.name
            && entry.map(Entry::decode::<SetEntry>).transpose()?
                != self.local_copy().broker_set(name)
        {
            let version = batch.next_topics_version();
            batch.push(Change::TopicsVersion(version));
        }
        Ok(())
    }
}
