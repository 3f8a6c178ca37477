//! Works out the altered keys with which a store of 0.1.7 or earlier keeps the values that were in force.
//!
//! Those releases saved altered keys in `SAVED_FILE`, where variables and `--set` overrode them, and so did the catalog
//! unless `OVERRIDES_FILE` named its entry. Releases up to 0.1.5 ignored some sources altogether, which may therefore
//! hold forgotten values. A value that could lose messages stays ignored: 0.1.6 and 0.1.7 list those in `IGNORED_FILE`.
//!
//! The old files stay as they are, for a return to the old release.

use std::collections::BTreeMap;
use std::path::Path;

use minimq_common::config::{
    Config, ConfigError, Origin, RawSetting, Section, Sources, Warning, find_key,
};
use minimq_common::properties_file::PropertiesFile;
use minimq_protocol::catalog::entries::BrokerKeyEntry;

use crate::base::read_saved;
use crate::config::layers::{Assignment, Layer, resolve};
use crate::config::{BrokerConfig, FlushDiskType, Program, WhenDiskFull, is_local_key};

const SAVED_FILE: &str = "config/broker.properties";
/// For each key that was altered after `cluster alter` had set it, the time of the catalog's entry.
const OVERRIDES_FILE: &str = "config/overrides.properties";
const IGNORED_FILE: &str = "config/ignored.properties";

const DROPPED: &str = "it has no effect, because this store has run without it. If you want it, set it with `mqadmin \
    broker alter`";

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

/// The order of precedence of those releases.
pub(crate) struct FormerOrder<'a> {
    pub(crate) program: Program,
    /// Whether the broker saved its changes in the file of `-c`. That file then overrode `SAVED_FILE`.
    pub(crate) has_own_file: bool,
    /// The assignments outside the store, from the lowest layer to the highest.
    pub(crate) assignments: &'a [Assignment],
}

impl FormerOrder<'_> {
    pub(crate) fn altered_keys(
        &self,
        root: &Path,
        warnings: &mut Vec<Warning>,
    ) -> Result<Vec<Assignment>, ConfigError> {
        let saved = Assignment::of_store_file(&root.join(SAVED_FILE), warnings)?;
        let above_saved = if self.has_own_file {
            Layer::File
        } else {
            Layer::Environment
        };
        let (below, above) = self.assignments.split_at(
            self.assignments
                .partition_point(|given| given.layer < above_saved),
        );
        let all = [below, &saved, above].concat();
        let (ignored, counted) = self.split_off_ignored(root, all)?;
        let in_force = resolve(&Sources::default(), &counted, Vec::new())?.to_arc();

        let last_of = |assignments: &[Assignment], key: &str| {
            assignments
                .iter()
                .rfind(|given| given.setting.key == key)
                .cloned()
        };
        let mut altered = Vec::new();
        for Assignment { setting, .. } in saved {
            match last_of(&counted, &setting.key) {
                Some(winner) if winner.layer == Layer::Altered => altered.push(winner),
                _ if in_force.has_value(&setting.key, &setting.value) => {}
                _ => warnings.push(Warning::Literal {
                    origin: setting.origin,
                    key: setting.key,
                    reason: DROPPED,
                }),
            }
        }
        // An ignored value would count now, unless the value in force hides it.
        for Assignment {
            setting: RawSetting { key, .. },
            ..
        } in ignored
        {
            if last_of(self.assignments, &key)
                .is_some_and(|given| !in_force.has_value(&key, &given.setting.value))
            {
                let value = in_force.value_of(&key).unwrap_or_default();
                altered.push(Assignment::new(
                    Layer::Altered,
                    RawSetting {
                        key,
                        value,
                        origin: Origin::RunTime,
                    },
                ));
            }
        }
        Ok(altered)
    }

    /// Returns the ignored assignments, and the others.
    fn split_off_ignored(
        &self,
        root: &Path,
        all: Vec<Assignment>,
    ) -> Result<(Vec<Assignment>, Vec<Assignment>), ConfigError> {
        let list = root.join(IGNORED_FILE);
        if list.exists() {
            let listed = Assignment::of_store_file(&list, &mut Vec::new())?;
            return Ok(all.into_iter().partition(|given| {
                let RawSetting { key, value, .. } = &given.setting;
                (given.layer == Layer::Altered || !self.was_always_read(given))
                    && listed.iter().any(|line| {
                        line.setting.key == *key && line.setting.value.trim() == value.trim()
                    })
            }));
        }
        let always_read = all.iter().filter(|given| self.was_always_read(given));
        let baseline = resolve(&Sources::default(), always_read, Vec::new())?.to_arc();
        Ok(all.into_iter().partition(|given| {
            let RawSetting { key, value, .. } = &given.setting;
            let is_of_one_machine = given.layer == Layer::Altered && is_local_key(key);
            !self.was_always_read(given)
                && (is_of_one_machine || endangers_messages(&baseline, key, value))
        }))
    }

    /// Whether releases up to 0.1.5 apply this assignment too.
    fn was_always_read(&self, Assignment { layer, setting }: &Assignment) -> bool {
        match layer {
            Layer::Preset | Layer::CommandLine | Layer::Fixed => true,
            // In those releases, a preset overrides the file.
            Layer::File => !self
                .assignments
                .iter()
                .any(|other| other.layer == Layer::Preset && other.setting.key == setting.key),
            Layer::Altered => self.program == Program::Node,
            Layer::Environment => self.program == Program::Broker,
        }
    }
}

/// The second step, once the store is open: of the catalog's keys, exactly those stay altered that overrode their entry.
pub(crate) fn follow_overrides(
    config: &Config<BrokerConfig>,
    cluster_keys: &BTreeMap<String, BrokerKeyEntry>,
) {
    let path = config.get().store.store_path_root_dir.join(OVERRIDES_FILE);
    let overrides = read_saved(&path, PropertiesFile::parse).unwrap_or_else(|error| {
        tracing::error!(%error, "the cluster's keys override those of `mqadmin broker alter`");
        None
    });
    let overrides = overrides.unwrap_or_default();
    for (key, entry) in cluster_keys {
        let is_overridden =
            overrides.get(key).and_then(|time| time.trim().parse().ok()) == Some(entry.at_ms);
        match (
            is_overridden,
            config.origin(key),
            find_key::<BrokerConfig>(key),
        ) {
            (false, ..) => config.unalter(&[key]),
            // The change was saved in the file of `-c`.
            (true, Origin::File(..), Some(key)) => config.mark_altered(key.name, config),
            (true, ..) => {}
        }
    }
}

/// Whether setting `key` to `value` would change the store's layout, or reduce retention or durability, compared with
/// `old`.
fn endangers_messages(old: &BrokerConfig, key: &str, value: &str) -> bool {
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
