//! Overlays the broker keys on this broker's local configuration. The keys are read from the local copy of the catalog,
//! so slaves, replaced brokers and restored stores have them without asking a name server.
//!
//! If both `mqadmin cluster alter` and `mqadmin broker alter` set a key, the later command wins:
//!
//! 1. `cluster alter` stores the value in the catalog, with the time of the change (`at_ms`). `refresh` puts it into
//!    the configuration's overlay.
//! 2. `broker alter` (`alter_locally`) sets the local value, which takes the key out of the overlay. The catalog
//!    entry's `at_ms` is saved as an *override*, so that neither `refresh` nor a restart applies that entry again.
//! 3. Another `cluster alter` gives the entry a new `at_ms`. The override no longer matches, so the cluster's value
//!    applies again.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use minimq_common::config::{Config, LayeredConfig, Origin, Section, Update};
use minimq_common::properties_file::{PropertiesFile, append_pair};
use minimq_common::{atomic_file, logging};
use minimq_protocol::catalog::broker_keys::KeyOrigins;
use minimq_protocol::catalog::entries::BrokerKeyEntry;
use minimq_store::Store;
use tokio::sync::Notify;

use crate::base::{Mutex, Refusal, may_block, rank, read_saved};
use crate::config::{BrokerConfig, IgnoredKeys};
use crate::state::CatalogCopy;

const OVERRIDES_FILE: &str = "config/overrides.properties";
const OVERRIDES_HEADER: &str = "# The changes of `mqadmin cluster alter`, by their times, that `broker alter` has \
    overridden here.\n";

type ClusterKeys = BTreeMap<String, BrokerKeyEntry>;
/// Maps each overridden key to the [`BrokerKeyEntry::at_ms`] of its catalog entry.
type Overrides = BTreeMap<String, i64>;

pub(crate) struct KeyOverlay {
    config: Arc<Config<BrokerConfig>>,
    store: Arc<Store>,
    catalog_copy: Arc<CatalogCopy>,
    settings_changed: Arc<Notify>,
    /// Held while keys change, which may wait for the disk.
    overrides: Mutex<Overrides, { rank::FILE }>,
    /// The local copy's keys at the last `refresh`, including the overridden ones.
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
        let overlay = Self {
            overrides: Mutex::new(read_overrides(&config)),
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
            may_block(|| self.apply_cluster_keys(&self.overrides.lock()));
        }
    }

    fn apply_cluster_keys(&self, overrides: &Overrides) {
        let entries = self.catalog_copy.broker_keys();
        let update = self
            .config
            .set_overlay(&self.effective_keys(&entries, overrides));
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

    fn effective_keys<'e>(
        &self,
        entries: &'e ClusterKeys,
        overrides: &Overrides,
    ) -> Vec<(&'e str, &'e str)> {
        let config = self.config.to_arc();
        entries
            .iter()
            .filter(|(key, entry)| overrides.get(*key) != Some(&entry.at_ms))
            .map(|(key, entry)| (key.as_str(), entry.value.as_str()))
            .filter(|(key, value)| config.check_cluster_key(key, value).is_ok())
            .collect()
    }

    /// Returns the configuration that would result from setting `key` to `entry`, or from removing it (`None`).
    pub(super) fn preview(&self, key: &str, entry: Option<&BrokerKeyEntry>) -> BrokerConfig {
        let mut entries = self.catalog_copy.broker_keys();
        entries.remove(key);
        entries.extend(entry.map(|entry| (key.to_owned(), entry.clone())));
        self.config
            .with_overlay(&self.effective_keys(&entries, &self.overrides.lock()))
    }

    /// Changes keys at this broker only. Blocks on disk I/O.
    pub(crate) fn alter_locally(&self, requested: &PropertiesFile) -> Result<Update, Refusal> {
        self.refresh();
        let mut overrides = self.overrides.lock();
        let update = self
            .config
            .update(requested)
            .inspect_err(|error| tracing::warn!(%error, "a change of settings was refused"))?;
        self.publish(&update);
        // Make the change survive a restart: record which broker keys it overrides, and take its keys off
        // `IgnoredKeys`, the saved values that an upgraded broker skips at startup.
        self.record_overrides(&mut overrides)
            .and_then(|()| IgnoredKeys::stop_ignoring(&self.config.to_arc(), requested))
            .map_err(|why| {
                Refusal::error(format!(
                    "the change lasts only until a restart, so repeat it: {why}"
                ))
            })?;
        Ok(update)
    }

    /// Saves which broker keys are overridden here: those that were applied earlier, but are no longer in the overlay.
    fn record_overrides(&self, overrides: &mut Overrides) -> Result<(), String> {
        let applied = self.applied.lock().clone().into_iter();
        *overrides = applied
            .filter(|(key, _)| !self.config.is_overlaid(key))
            .map(|(key, entry)| (key, entry.at_ms))
            .collect();
        if overrides.is_empty() {
            return Ok(());
        }
        let mut text = OVERRIDES_HEADER.to_owned();
        for (key, at_ms) in overrides {
            append_pair(&mut text, key, &at_ms.to_string());
        }
        atomic_file::write_with_backup(&overrides_file(&self.config), text.as_bytes())
            .map_err(|error| error.to_string())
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
                Origin::RunTime => {
                    let at_start = self.config.overriding_origin(key.name);
                    answer
                        .overridden_at_start
                        .extend(at_start.map(|origin| (key.name.to_owned(), origin.to_string())));
                    "broker alter".to_owned()
                }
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

fn overrides_file(config: &Config<BrokerConfig>) -> PathBuf {
    config.get().store.store_path_root_dir.join(OVERRIDES_FILE)
}

/// Reads the recorded overrides. `broker alter` saves its values in a file, so an override is dropped if the key's
/// value no longer comes from a file.
fn read_overrides(config: &Config<BrokerConfig>) -> Overrides {
    let file = read_saved(&overrides_file(config), PropertiesFile::parse).unwrap_or_else(|error| {
        tracing::error!(%error, "the cluster's keys override those of `mqadmin broker alter`");
        None
    });
    file.unwrap_or_default()
        .entries()
        .filter(|line| matches!(config.origin(line.key), Origin::File(..)))
        .filter_map(|line| Some((line.key.to_owned(), line.value.trim().parse().ok()?)))
        .collect()
}
