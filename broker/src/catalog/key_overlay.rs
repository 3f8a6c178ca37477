//! Overlays the broker keys on this broker's local configuration. The keys are read from the local copy of the catalog,
//! so slaves, replaced brokers and restored stores have them without asking a name server.
//!
//! A key that `mqadmin broker alter` has set is left out of the overlay, until it is unset.

use std::collections::BTreeMap;
use std::sync::Arc;

use minimq_common::config::{Config, Origin, Section, Update, find_key};
use minimq_common::logging;
use minimq_common::properties_file::PropertiesFile;
use minimq_protocol::catalog::broker_keys::KeyOrigins;
use minimq_protocol::catalog::entries::BrokerKeyEntry;
use minimq_store::Store;
use tokio::sync::Notify;

use crate::base::{Mutex, Refusal, may_block, rank};
use crate::config::BrokerConfig;
use crate::migrate;
use crate::state::CatalogCopy;

type ClusterKeys = BTreeMap<String, BrokerKeyEntry>;

pub(crate) struct KeyOverlay {
    config: Arc<Config<BrokerConfig>>,
    store: Arc<Store>,
    catalog_copy: Arc<CatalogCopy>,
    settings_changed: Arc<Notify>,
    /// Held while keys change, which may wait for the disk.
    changing: Mutex<(), { rank::FILE }>,
    /// The local copy's keys at the last `refresh`, including the altered ones.
    applied: Mutex<ClusterKeys>,
}

impl KeyOverlay {
    /// Applies the keys in the local copy. Call this before messages can expire, because the keys include retention
    /// settings.
    pub(crate) fn open(
        config: Arc<Config<BrokerConfig>>,
        store: Arc<Store>,
        catalog_copy: Arc<CatalogCopy>,
        settings_changed: Arc<Notify>,
    ) -> Self {
        if config.altered_path().is_some_and(|path| !path.exists()) {
            migrate::altered_keys::follow_overrides(&config, &catalog_copy.broker_keys());
            // A broker must start on a full disk. The next start then migrates again.
            if let Err(error) = config.save_altered() {
                tracing::warn!(%error, "the altered keys are not saved yet");
            }
        }
        let overlay = Self {
            changing: Mutex::default(),
            applied: Mutex::default(),
            config,
            store,
            catalog_copy,
            settings_changed,
        };
        overlay.refresh();
        overlay
    }

    pub(crate) fn refresh(&self) {
        let entries = self.catalog_copy.broker_keys();
        if entries != *self.applied.lock() {
            may_block(|| {
                let _changing = self.changing.lock();
                self.apply_cluster_keys();
            });
        }
    }

    fn apply_cluster_keys(&self) {
        let entries = self.catalog_copy.broker_keys();
        let update = self.config.set_overlay(&self.effective_keys(&entries));
        for key in update.changed.iter().map(|change| change.key) {
            let origin = self.config.origin(key);
            if self.config.is_overlaid(key) && !matches!(origin, Origin::Default | Origin::RunTime)
            {
                tracing::warn!(
                    "{origin}: {key} has no effect, because the cluster's value counts: `mqadmin cluster alter --unset \
                     {key}` ends that"
                );
            }
        }
        for (key, entry) in &entries {
            if let Err(why) = self.config.get().check_cluster_key(key, &entry.value) {
                tracing::warn!("a key of the cluster has no effect here: {why}");
            }
        }
        self.publish(&update);
        *self.applied.lock() = entries;
    }

    fn effective_keys<'e>(&self, entries: &'e ClusterKeys) -> Vec<(&'e str, &'e str)> {
        let (config, altered) = (self.config.to_arc(), self.config.altered());
        entries
            .iter()
            .filter(|(key, _)| !altered.contains_key(key.as_str()))
            .map(|(key, entry)| (key.as_str(), entry.value.as_str()))
            .filter(|(key, value)| config.check_cluster_key(key, value).is_ok())
            .collect()
    }

    /// Returns the configuration that would result from setting `key` to `entry`, or from removing it (`None`).
    pub(super) fn preview(&self, key: &str, entry: Option<&BrokerKeyEntry>) -> BrokerConfig {
        let mut entries = self.catalog_copy.broker_keys();
        entries.remove(key);
        entries.extend(entry.map(|entry| (key.to_owned(), entry.clone())));
        self.config.with_overlay(&self.effective_keys(&entries))
    }

    /// Changes keys at this broker only. Blocks on disk I/O.
    pub(crate) fn alter_locally(&self, requested: &PropertiesFile) -> Result<Update, Refusal> {
        self.refresh();
        let _changing = self.changing.lock();
        let update = self
            .config
            .update(requested)
            .inspect_err(|error| tracing::warn!(%error, "a change of settings was refused"))?;
        self.publish(&update);
        Ok(update)
    }

    /// The altered keys, each with the value that it has once it is unset. Leaves out secrets, and keys that
    /// cannot change at run time.
    fn values_if_unset(&self) -> BTreeMap<String, String> {
        let (config, cluster_keys) = (self.config.to_arc(), self.catalog_copy.broker_keys());
        let mutable = self.config.altered().into_iter().filter(|(key, _)| {
            find_key::<BrokerConfig>(key).is_some_and(|key| key.mutable && !key.secret)
        });
        let value_if_unset = |(key, hidden): (&str, String)| {
            let of_cluster = cluster_keys.get(key).map(|entry| entry.value.clone());
            let valid = of_cluster.filter(|value| config.check_cluster_key(key, value).is_ok());
            (key.to_owned(), valid.unwrap_or(hidden))
        };
        mutable.map(value_if_unset).collect()
    }

    /// The values that the keys of `requested` have once they are unset.
    pub(crate) fn unset_values(
        &self,
        requested: &PropertiesFile,
    ) -> Result<PropertiesFile, Refusal> {
        let (values, mut unset) = (self.values_if_unset(), PropertiesFile::default());
        for entry in requested.entries() {
            let not_altered =
                || Refusal::error(format!("{} is not altered at this broker", entry.key));
            unset.set(entry.key, values.get(entry.key).ok_or_else(not_altered)?);
        }
        Ok(unset)
    }

    /// Ends the alteration of keys that have their [`Self::unset_values`] already. Blocks on disk I/O.
    pub(crate) fn unset(&self, requested: &PropertiesFile) -> Result<(), Refusal> {
        let _changing = self.changing.lock();
        self.config
            .unalter(&Vec::from_iter(requested.entries().map(|entry| entry.key)));
        self.apply_cluster_keys();
        self.config.save_altered().map_err(|why| {
            Refusal::error(format!(
                "the key has its new value, but is altered again after a restart: {why}"
            ))
        })
    }

    fn publish(&self, update: &Update) {
        for change in &update.changed {
            tracing::info!(
                key = change.key,
                old = change.old.as_deref().unwrap_or_default(),
                new = change.new.as_deref().unwrap_or_default(),
                "setting changed"
            );
        }
        let config = self.config.to_arc();
        self.store.reconfigure(&config.store_config());
        if update.changed("logLevel")
            && let Err(error) = logging::set_level(&config.logging.level)
        {
            tracing::warn!(%error, "logLevel");
        }
        self.settings_changed.notify_waiters();
    }

    /// Reports where each key's value comes from, for `mqadmin broker describe`.
    pub(crate) fn origins(&self) -> KeyOrigins {
        let config = self.config.to_arc();
        let mut defaults = BTreeMap::new();
        BrokerConfig::default().show(&mut |key, value| _ = defaults.insert(key.name, value));
        let mut answer = KeyOrigins::default();
        config.show(&mut |key, value| {
            let origin = match self.config.origin(key.name) {
                _ if self.config.is_overlaid(key.name) => "cluster alter".to_owned(),
                Origin::RunTime => "broker alter".to_owned(),
                _ if key.ignored.is_some() || defaults.get(key.name) == Some(&value) => return,
                _ if config.store.enable_controller_mode
                    && ["brokerRole", "brokerId"].contains(&key.name) =>
                {
                    "election".to_owned()
                }
                // The operator has not set this value: `minimq` has preset it, or it is derived from other keys.
                Origin::Default if self.config.is_given(key.name) => "minimq".to_owned(),
                Origin::Default => "other keys".to_owned(),
                origin => origin.to_string(),
            };
            answer.origins.insert(key.name.to_owned(), origin);
        });
        answer.altered = self.values_if_unset();
        let local_config = self.config.with_overlay(&[]);
        local_config.show(&mut |key, value| {
            let hidden_value = value.filter(|_| self.config.is_overlaid(key.name));
            answer
                .own_values
                .extend(hidden_value.map(|value| (key.name.to_owned(), value)));
        });
        answer
    }
}
