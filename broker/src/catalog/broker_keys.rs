//! Handles the broker keys, which `mqadmin cluster alter` sets. A change has two stages:
//!
//! 1. The broker that gets the request validates the value, and writes it to the catalog (`change_broker_key`).
//! 2. Every master reads the changed entry, validates it against its own configuration and topics (`apply_broker_key`),
//!    and then stores it in its local copy. The master and its slaves use a key as soon as it is in that copy.

use minimq_common::properties_file::PropertiesFile;
use minimq_protocol::catalog::content::Edits;
use minimq_protocol::catalog::entries::BrokerKeyEntry;
use minimq_protocol::catalog::map::Entry;
use minimq_protocol::catalog::setting::Kind;

use super::apply::Batch;
use super::{Catalog, Requester};
use crate::base::Refusal;
use crate::config::{BrokerConfig, cluster_key};
use crate::log::PendingChange;

impl Catalog {
    /// Sets a key for all brokers. `None` unsets it, so that each broker's local value applies again.
    pub(crate) async fn change_broker_key(
        &self,
        key: &str,
        value: Option<&str>,
        requester: &dyn Requester,
    ) -> Result<PendingChange, Refusal> {
        let key = cluster_key(key).map_err(Refusal::error)?;
        self.change_authorized(requester, |catalog, edits| {
            let previous: BrokerKeyEntry = catalog.get(key)?.unwrap_or_default();
            let entry = value.map(|value| BrokerKeyEntry {
                // The timestamp identifies the change, so it must increase even if the clock does not.
                at_ms: self.clock.now_ms().max(previous.at_ms + 1),
                value: value.to_owned(),
                ..previous
            });
            self.validated_config_with(key, entry.as_ref())?;
            match entry {
                Some(entry) => edits.set(key, &entry),
                None => edits.remove(Kind::BrokerKey, key),
            }
            Ok(())
        })
        .await
    }

    /// Returns the configuration that would result from `entry`. Fails if the new value conflicts with other keys or
    /// with this broker's topics.
    pub(super) fn validated_config_with(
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
        let new_config = self.keys.preview(key, entry);
        self.metadata
            .check_retention_keys(&new_config)
            .map_err(Refusal::error)?;
        Ok(new_config)
    }

    /// Validates a changed key (`None`: a removed key), and adds its effects on message retention to `batch`. A new
    /// value is an operator's explicit request, so it may shorten the retention of stored messages. A removal never
    /// does.
    pub(super) fn apply_broker_key(
        &self,
        key: &str,
        entry: Option<&Entry>,
        batch: &mut Batch<'_>,
    ) -> Result<(), Refusal> {
        let entry: Option<BrokerKeyEntry> = entry.map(Entry::decode).transpose()?;
        // A rebuilt catalog gives its entries new revisions, so an unchanged value can arrive here.
        if entry == self.local_copy().get(key) {
            return Ok(());
        }
        let new_config = self.validated_config_with(key, entry.as_ref())?;
        if let Some(entry) = entry {
            let mut requested = PropertiesFile::default();
            requested.set(key, &entry.value);
            // A value that shortens a topic's retention shortens that of its archived messages too.
            let retention_reductions = self.metadata.reductions_by_settings(&requested);
            for change in self
                .metadata
                .archive_table_changes(&new_config, &retention_reductions)
            {
                batch.push(change);
            }
            batch.sets_log_retention |= key == "fileReservedTime";
        }
        Ok(())
    }

    pub(super) fn export_broker_keys(&self, settings: &mut Edits) {
        for (key, entry) in self.local_copy().broker_keys() {
            settings.set(&key, &entry);
        }
    }
}
