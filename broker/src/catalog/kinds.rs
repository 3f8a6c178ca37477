//! Leads from each kind of entry to the code that applies it, and that renders the tables as such entries.

use minimq_protocol::internal::catalog::content::Edits;
use minimq_protocol::internal::catalog::entries::SetEntry;
use minimq_protocol::internal::catalog::map::Entry;
use minimq_protocol::internal::catalog::setting::Kind;

use crate::base::Refusal;
use crate::state::Change;

use super::Catalog;
use super::apply::Batch;

/// The kinds that the journal has, in the order in which they are applied: a topic is served only with its filters and groups.
pub(super) const JOURNALLED: [Kind; 11] = [
    Kind::Set,
    Kind::BrokerKey,
    Kind::Mark,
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

/// Whether the copy gets an entry only with its effects, and so lacks one that is pending.
pub(super) fn is_stored_when_applied(kind: Kind) -> bool {
    matches!(kind, Kind::Mark | Kind::BrokerKey)
}

impl Catalog {
    /// Adds the changes that make the tables agree with an entry, or with its removal. The caller holds the journal's writer.
    /// After an error those changes are still written, and the entry is pending.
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
            Kind::Mark => self.apply_mark(name, entry, batch),
            Kind::Topic => self.apply_topic(name, entry, batch),
            Kind::Group => self.apply_group(name, entry, batch),
            Kind::AccountQuota => self.apply_quota(name, entry, batch),
            Kind::Filter => self.apply_filter(name, entry, batch),
            Kind::Attachment => self.apply_attachment(name, entry, batch),
            Kind::DroppedMarks | Kind::User | Kind::UserDeletions | Kind::Signers => Ok(()),
        }
    }

    /// The settings in force, as entries.
    pub(super) fn own_settings(&self) -> Edits {
        let mut own = Edits::default();
        self.render_topics(&mut own);
        self.render_groups(&mut own);
        self.render_users(&mut own);
        self.render_quotas(&mut own);
        self.render_filters(&mut own);
        self.render_broker_keys(&mut own);
        own
    }

    /// The state of a set decides which permissions it registers.
    fn apply_set(
        &self,
        name: &str,
        entry: Option<&Entry>,
        batch: &mut Batch<'_>,
    ) -> Result<(), Refusal> {
        if name == self.identity.name
            && entry.map(Entry::decode::<SetEntry>).transpose()? != self.copy().set(name)
        {
            let version = batch.next_topics_version();
            batch.push(Change::TopicsVersion(version));
        }
        Ok(())
    }
}
