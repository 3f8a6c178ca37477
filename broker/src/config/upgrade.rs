//! Keeps an upgrade from activating dangerous configuration values. Releases up to 0.1.5 ignore some configuration
//! sources, which may therefore hold forgotten values. Such a value, for example a shorter retention time, could lose
//! messages once it takes effect. So loading the configuration has these steps:
//!
//! 1. `open` reads the store's list of ignored values. A used store without that list comes from an earlier release
//!    (`is_upgrade`).
//! 2. On an upgrade, dangerous values from the formerly ignored sources are added to the list.
//! 3. At this and every later start, the listed values are skipped.
//! 4. `save_if_missing` writes the list even if it is empty, so that the next start is not taken for an upgrade.

use std::path::Path;

use minimq_common::atomic_file::{self, AtomicFileError};
use minimq_common::config::{Config, ConfigError, LayeredConfig, Sources};
use minimq_common::properties_file::{PropertiesFile, append_pair};

use super::{BrokerConfig, FlushDiskType, WhenDiskFull};

const IGNORE_LIST_FILE: &str = "config/ignored.properties";
const IGNORE_LIST_HEADER: &str = "# Values that an earlier release ignored, and that could cost messages. Remove a \
    line to let its value count. Keep this file.\n";
/// A store has this file once a broker has opened it, so its absence marks a new (or freshly restored) store.
const LOCK_FILE: &str = "lock";

/// Tells the operator why a listed value is ignored.
pub(super) const REASON: &str = "it has no effect, because this store has run without it, and obeying it could cost \
    messages. If you want it, remove its line from config/ignored.properties in the store, or use --set";

/// Keys that determine where messages or users are stored, or how their files are read.
const LAYOUT_KEYS: [&str; 14] = [
    "archiveLocation",
    "authConfigPath",
    "brokerClusterName",
    "brokerId",
    "brokerName",
    "brokerRole",
    "mappedFileSizeCommitLog",
    "mappedFileSizeConsumeQueue",
    "mappedFileSizeConsumeQueueExt",
    "maxHashSlotNum",
    "maxIndexNum",
    "messageDelayLevel",
    "readOnlyCommitLogStorePaths",
    "storePathCommitLog",
];

/// Whether setting `key` to `value` would change the store's layout, or reduce retention or durability, compared with
/// `old`.
pub(super) fn endangers_messages(old: &BrokerConfig, key: &str, value: &str) -> bool {
    // An unchanged value is harmless. So is an invalid one, because startup fails with an error that names it.
    let Some(new) = old
        .with_value(key, value)
        .filter(|_| !old.has_value(key, value))
    else {
        return false;
    };
    LAYOUT_KEYS.contains(&key)
        || new.store.file_reserved_time < old.store.file_reserved_time
        || new.archive.dead_letter_hours < old.archive.dead_letter_hours
        || new.archive.grace_ms < old.archive.grace_ms
        || new.disk_space_clean_forcibly_ratio < old.disk_space_clean_forcibly_ratio
        || new.store.min_in_sync_replicas < old.store.min_in_sync_replicas
        || new.store.clean_file_forcibly_enable && !old.store.clean_file_forcibly_enable
        || new.store.skip_damaged_records && !old.store.skip_damaged_records
        || key == "archiveWhenDiskFull" && new.archive.when_disk_full == WhenDiskFull::Drop
        || key == "flushDiskType" && new.store.flush_disk_type == FlushDiskType::AsyncFlush
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum StoreState {
    #[default]
    New,
    FromEarlierRelease,
    HasIgnoreList,
}

/// The configuration values that stay ignored, as listed in `IGNORE_LIST_FILE`. A key may have several values, from
/// several sources.
#[derive(Default)]
pub(crate) struct IgnoredKeys {
    store_state: StoreState,
    pairs: Vec<(String, String)>,
}

impl IgnoredKeys {
    pub(super) fn open(root: &Path) -> Result<Self, ConfigError> {
        let file = Some(root.join(IGNORE_LIST_FILE)).filter(|path| path.exists());
        let store_state = match file {
            Some(_) => StoreState::HasIgnoreList,
            None if root.join(LOCK_FILE).exists() => StoreState::FromEarlierRelease,
            None => StoreState::New,
        };
        let mut ignored = Self {
            store_state,
            pairs: Vec::new(),
        };
        let mut unused_warnings = Vec::new();
        for line in Config::<BrokerConfig>::read_given(
            &Sources::default().with_file(file),
            &mut unused_warnings,
        )? {
            ignored.add(&line.key, &line.value);
        }
        Ok(ignored)
    }

    pub(super) fn is_upgrade(&self) -> bool {
        self.store_state == StoreState::FromEarlierRelease
    }

    pub(super) fn add(&mut self, key: &str, value: &str) {
        if !self.contains(key, value) {
            self.pairs.push((key.to_owned(), value.trim().to_owned()));
        }
    }

    pub(super) fn contains(&self, key: &str, value: &str) -> bool {
        self.pairs
            .iter()
            .any(|(listed_key, listed_value)| listed_key == key && listed_value == value.trim())
    }

    pub(super) fn save_if_missing(&self, root: &Path) {
        if self.store_state != StoreState::HasIgnoreList {
            // Errors are ignored, because a broker must start on a full disk. Without the file, the next start is
            // treated as an upgrade.
            let _ = self.save(root);
        }
    }

    /// Stops ignoring the values that an admin request has just set, so that they also apply after a restart.
    pub(crate) fn stop_ignoring(
        config: &BrokerConfig,
        requested: &PropertiesFile,
    ) -> Result<(), String> {
        let root = &config.store.store_path_root_dir;
        let mut ignored = Self::open(root).map_err(|error| error.to_string())?;
        let count_before = ignored.pairs.len();
        ignored
            .pairs
            .retain(|(key, value)| requested.get(key).is_none() || !config.has_value(key, value));
        if ignored.pairs.len() < count_before {
            ignored.save(root).map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    fn save(&self, root: &Path) -> Result<(), AtomicFileError> {
        let mut text = IGNORE_LIST_HEADER.to_owned();
        for (key, value) in &self.pairs {
            append_pair(&mut text, key, value);
        }
        atomic_file::write_with_backup(&root.join(IGNORE_LIST_FILE), text.as_bytes())
    }
}
