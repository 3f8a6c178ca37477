//! The broker keys of `mqadmin cluster alter`. Each member obeys those in its set's copy, so the master checks an entry before it
//! puts it there.

use minimq_common::properties_file::PropertiesFile;
use minimq_protocol::internal::catalog::content::Edits;
use minimq_protocol::internal::catalog::entries::BrokerKeyEntry;
use minimq_protocol::internal::catalog::map::Entry;
use minimq_protocol::internal::catalog::setting::Kind;

use crate::base::Refusal;
use crate::config::{BrokerConfig, cluster_key};
use crate::log::PendingChange;

use super::apply::Batch;
use super::{Catalog, Sender};

impl Catalog {
    /// `None` lets each broker's own value count again.
    pub(crate) async fn change_broker_key(
        &self,
        key: &str,
        value: Option<&str>,
        sender: &dyn Sender,
    ) -> Result<PendingChange, Refusal> {
        let key = cluster_key(key).map_err(Refusal::error)?;
        self.change_for(sender, |catalog, edits| {
            let earlier: BrokerKeyEntry = catalog.get(key)?.unwrap_or_default();
            let entry = value.map(|value| BrokerKeyEntry {
                at_ms: self.clock.now_ms().max(earlier.at_ms + 1),
                value: value.to_owned(),
                ..earlier
            });
            self.check_broker_key(key, entry.as_ref())?;
            match entry {
                Some(entry) => edits.set(key, &entry),
                None => edits.remove(Kind::BrokerKey, key),
            }
            Ok(())
        })
        .await
    }

    /// Returns the configuration with this entry, unless it contradicts other keys or the topics of this set.
    pub(super) fn check_broker_key(
        &self,
        key: &str,
        entry: Option<&BrokerKeyEntry>,
    ) -> Result<BrokerConfig, Refusal> {
        if let Some(entry) = entry {
            self.config
                .get()
                .check_cluster_key(key, &entry.value)
                .map_err(Refusal::error)?;
        }
        let after = self.keys.preview(key, entry);
        self.metadata
            .check_retention_keys(&after)
            .map_err(Refusal::error)?;
        Ok(after)
    }

    /// A new value is a request, and so may shorten the time of stored messages. A removal does not.
    pub(super) fn apply_broker_key(
        &self,
        key: &str,
        entry: Option<&Entry>,
        batch: &mut Batch<'_>,
    ) -> Result<(), Refusal> {
        let entry: Option<BrokerKeyEntry> = entry.map(Entry::decode).transpose()?;
        // A rebuilt catalog has the same entries with other revisions.
        if entry == self.copy().get(key) {
            return Ok(());
        }
        let after = self.check_broker_key(key, entry.as_ref())?;
        if let Some(entry) = entry {
            let mut requested = PropertiesFile::default();
            requested.set(key, &entry.value);
            let shortenings = self.metadata.shortenings_by_settings(&requested);
            for change in self.metadata.lowered_listings(&after, &shortenings) {
                batch.push(change);
            }
            batch.sets_log_time |= key == "fileReservedTime";
        }
        Ok(())
    }

    pub(super) fn render_broker_keys(&self, own: &mut Edits) {
        for (key, entry) in self.copy().broker_keys() {
            own.set(&key, &entry);
        }
    }
}
