//! The layers that a broker's configuration has above those of [`Sources`].
//!
//! The *overlay* has values from outside this server, such as the catalog. It hides the local values. An *altered* key
//! was changed by an update, and hides all others until it is unset.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{Config, State, Update, Version, differences};
use crate::atomic_file::{self, AtomicFileError};
use crate::clock::Clock;
use crate::config::{ConfigError, Key, Origin, RawSetting, Reading, Section, Sources, Warning};
use crate::properties_file::append_pair;

const ALTERED_HEADER: &str =
    "# The keys of `mqadmin broker alter`. They override all other sources. Keep this file.\n";

/// The local setting that an altered key hides.
#[derive(Clone)]
pub(super) struct Hidden {
    value: String,
    /// `None` for a default.
    origin: Option<Origin>,
}

impl State {
    /// The altered keys after an update of `keys` from `old` to `new`.
    pub(super) fn altered_with<T: Section>(
        &self,
        keys: &[&'static Key],
        old: &T,
        new: &T,
    ) -> BTreeMap<&'static str, Hidden> {
        let mut altered = self.altered.clone();
        for key in keys {
            let hidden = altered.entry(key.name).or_insert_with(|| Hidden {
                value: self
                    .overlaid
                    .get(key.name)
                    .cloned()
                    .unwrap_or_else(|| old.value_of(key.name).unwrap_or_default()),
                origin: self.explicit_keys.get(key.name).cloned(),
            });
            // The update also rewrites the configuration file, whose former value is then gone.
            if self.save_path.is_some()
                && !matches!(
                    hidden.origin,
                    Some(Origin::Environment(_) | Origin::CommandLine)
                )
            {
                *hidden = Hidden {
                    value: new.value_of(key.name).unwrap_or_default(),
                    origin: Some(Origin::RunTime),
                };
            }
        }
        altered
    }

    /// Returns a copy of `values` with `overlay` in place of the current overlay. Also returns the new `overlaid` map.
    fn replace_overlay<T: Section>(
        &self,
        values: &T,
        overlay: &[(&str, &str)],
    ) -> (T, HashMap<&'static str, String>) {
        let mut values = values.clone();
        for (key, local_value) in &self.overlaid {
            let restored = values.set(key, local_value, Reading::Start);
            debug_assert_eq!(restored, Ok(true), "{key} takes the value that it had");
        }
        let mut overlaid = HashMap::new();
        // `show` visits each key with its value.
        values.clone().show(&mut |key, local_value| {
            if let Some((_, value)) = overlay.iter().find(|(name, _)| key.is(name))
                && values.set(key.name, value, Reading::RunTime).is_ok()
            {
                overlaid.insert(key.name, local_value.unwrap_or_default());
            }
        });
        values.derive(&|name| self.explicit_keys.contains_key(name) || overlaid.contains_key(name));
        (values, overlaid)
    }
}

impl<T: Section> Config<T> {
    /// The first half of [`Config::load`]: reads the settings of `sources` without parsing their values. Later ones
    /// override earlier ones.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn read_given(
        sources: &Sources,
        warnings: &mut Vec<Warning>,
    ) -> Result<Vec<RawSetting>, ConfigError> {
        sources.read_settings::<T>(warnings)
    }

    /// The second half of [`Config::load`]: builds the configuration from settings in order of increasing precedence.
    ///
    /// # Errors
    /// As [`Config::load`].
    pub fn load_given(
        sources: &Sources,
        ordered: Vec<RawSetting>,
        warnings: Vec<Warning>,
    ) -> Result<Self, ConfigError> {
        Self::resolve(sources, ordered, warnings, |_| Ok(()), Clock::system())
    }

    /// Adds to the warnings from loading the configuration.
    pub fn add_warning(&mut self, warning: Warning) {
        self.warnings.push(warning);
    }

    /// From now on, updates save the altered keys in this file.
    pub fn save_altered_in(&self, path: PathBuf) {
        self.state.lock().altered_path = Some(path);
    }

    /// The file of [`Self::save_altered_in`].
    pub fn altered_path(&self) -> Option<PathBuf> {
        self.state.lock().altered_path.clone()
    }

    /// Counts a key as altered. `without` is the configuration without the altered keys.
    pub fn mark_altered(&self, key: &'static str, without: &Self) {
        let origin = without.state.lock().explicit_keys.get(key).cloned();
        let value = without.get().value_of(key).unwrap_or_default();
        let mut state = self.state.lock();
        state.altered.insert(key, Hidden { value, origin });
        state.explicit_keys.insert(key, Origin::RunTime);
    }

    /// The altered keys, each with the local value that it hides.
    pub fn altered(&self) -> BTreeMap<&'static str, String> {
        let state = self.state.lock();
        state
            .altered
            .iter()
            .map(|(key, hidden)| (*key, hidden.value.clone()))
            .collect()
    }

    /// Ends the alteration of `keys`. Their values stay until [`Self::set_overlay`], which must follow, so that no value
    /// counts that the new overlay hides.
    pub fn unalter(&self, keys: &[&str]) {
        let mut state = self.state.lock();
        for key in keys {
            if let Some((key, hidden)) = state.altered.remove_entry(*key) {
                state.overlaid.insert(key, hidden.value);
                match hidden.origin {
                    Some(origin) => state.explicit_keys.insert(key, origin),
                    None => state.explicit_keys.remove(key),
                };
            }
        }
    }

    /// Saves the altered keys.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn save_altered(&self) -> Result<(), AtomicFileError> {
        let state = self.state.lock();
        match &state.altered_path {
            Some(path) => save_altered(path, &**self.get(), &state.altered),
            None => Ok(()),
        }
    }

    /// Replaces the overlay. The new values must be valid, and their keys not altered.
    pub fn set_overlay(&self, overlay: &[(&str, &str)]) -> Update {
        let mut state = self.state.lock();
        debug_assert!(
            overlay
                .iter()
                .all(|(key, _)| !state.altered.contains_key(key))
        );
        let old = self.values.load_full();
        let (new, overlaid) = state.replace_overlay(&*old, overlay);
        let changed = differences(&*old, &new);
        self.values.store(Arc::new(new));
        state.overlaid = overlaid;
        state.version = Version {
            timestamp_ms: self.clock.now_ms(),
            counter: state.version.counter + 1,
        };
        Update {
            changed,
            ..Update::default()
        }
    }

    /// Returns the values as they would be after [`Self::set_overlay`], but changes nothing.
    pub fn with_overlay(&self, overlay: &[(&str, &str)]) -> T {
        let state = self.state.lock();
        state.replace_overlay(&*self.values.load_full(), overlay).0
    }

    /// Whether the value of this key comes from the overlay.
    pub fn is_overlaid(&self, key: &str) -> bool {
        self.state.lock().overlaid.contains_key(key)
    }
}

pub(super) fn save_altered<T: Section>(
    path: &Path,
    values: &T,
    altered: &BTreeMap<&'static str, Hidden>,
) -> Result<(), AtomicFileError> {
    let mut text = ALTERED_HEADER.to_owned();
    for key in altered.keys() {
        append_pair(&mut text, key, &values.value_of(key).unwrap_or_default());
    }
    // Only the owner may read it, because some keys are secret.
    atomic_file::write_private_with_backup(path, text.as_bytes())
}
