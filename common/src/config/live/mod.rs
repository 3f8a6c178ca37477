//! The configuration of a running server. Reads take no lock. Updates at run time are atomic, and are saved to the
//! properties file.

mod layers;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::PathBuf;
use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};
use parking_lot::Mutex;

use self::layers::{Hidden, save_altered};
use super::security::{SECRET_MASK, mask_if_secret};
use super::sources::RawSetting;
use super::{
    ConfigError, Invalid, Key, Origin, Problem, Reading, Section, Sources, UpdateError, Warning,
    adapted, find_key, paths, safety,
};
use crate::clock::Clock;
use crate::properties_file::{PropertiesFile, append_pair};
use crate::{atomic_file, similar};

/// The configuration's values at one moment. Cheap to get. Do not keep it across an await.
pub type Snapshot<T> = Guard<Arc<T>>;

/// A server's validation hook: computes values that depend on several keys, and rejects contradictions. Called at
/// startup and at every update.
pub type Finish<T> = fn(&mut T) -> Result<(), Invalid>;

/// A server's current configuration values, and where each came from.
pub struct Config<T: Section> {
    values: ArcSwap<T>,
    state: Mutex<State>,
    validate: Finish<T>,
    warnings: Vec<Warning>,
    clock: Clock,
}

struct State {
    /// The known keys that were set explicitly, each with the origin of its effective value.
    explicit_keys: HashMap<&'static str, Origin>,
    /// The keys that were changed at run time, each with the setting that counts again once the change is unset.
    altered: BTreeMap<&'static str, Hidden>,
    /// Where the altered keys are saved, so that they override all other sources after a restart too.
    altered_path: Option<PathBuf>,
    /// The keys of the overlay, each with its local value, which is restored when the overlay is replaced.
    overlaid: HashMap<&'static str, String>,
    /// Unknown keys in the order in which they were read.
    unknown: Vec<(String, String)>,
    save_path: Option<PathBuf>,
    version: Version,
}

/// The version of the configuration, as reported in the answer to `GET_BROKER_CONFIG`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Version {
    /// Time of the last change, or of the start if there was none.
    pub timestamp_ms: i64,
    /// Number of changes since the start.
    pub counter: i64,
}

/// A value that has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// Its key.
    pub key: &'static str,
    /// The old text; `None` if the key was not set.
    pub old: Option<String>,
    /// The new text.
    pub new: Option<String>,
}

/// Result of an update.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Update {
    /// Changed values, including derived ones, in the order of declaration.
    pub changed: Vec<Change>,
    /// Keys that this update changed, but that the environment or the command line set at startup. Unless the server
    /// saves its altered keys, the next start will undo their change.
    pub overridden_at_start: Vec<(&'static str, Origin)>,
}

impl Update {
    /// Whether the value of this key has changed.
    #[must_use]
    pub fn changed(&self, key: &str) -> bool {
        self.changed.iter().any(|change| change.key == key)
    }
}

impl<T: Section> Config<T> {
    /// Reads all sources.
    ///
    /// # Errors
    /// [`ConfigError`]. Wrong values are reported all together.
    pub fn load(sources: &Sources) -> Result<Self, ConfigError> {
        Self::load_with(sources, |_| Ok(()), Clock::system())
    }

    /// Like [`Config::load`], with a validation hook and a clock.
    ///
    /// # Errors
    /// As [`Config::load`]. If the hook rejects a value, the error says where the value was set.
    pub fn load_with(
        sources: &Sources,
        finish: Finish<T>,
        clock: Clock,
    ) -> Result<Self, ConfigError> {
        let mut warnings = Vec::new();
        let ordered = sources.read_settings::<T>(&mut warnings)?;
        Self::resolve(sources, ordered, warnings, finish, clock)
    }

    /// `ordered` has the settings in order of increasing precedence.
    fn resolve(
        sources: &Sources,
        ordered: Vec<RawSetting>,
        mut warnings: Vec<Warning>,
        validate: Finish<T>,
        clock: Clock,
    ) -> Result<Self, ConfigError> {
        let mut values = T::default();
        let mut effective = last_of_each_key::<T>(ordered);
        let mut problems =
            sources.ignored_security_settings::<T>(&|key| effective_value_of::<T>(&effective, key));
        expand_paths::<T>(&mut effective, &mut warnings, &mut problems);
        // Find the default of `aclFile`. If the key is set explicitly, the loop below overrides the default.
        let home = effective_value_of::<T>(&effective, "rocketmqHome");
        if let Some(file) =
            find_key::<T>("aclFile").and_then(|_| paths::find_acl_file(home, sources.file()))
        {
            let _ = values.set("aclFile", &file.to_string_lossy(), Reading::Start);
        }
        let mut loader = Loader {
            values,
            explicit_keys: HashMap::new(),
            unknown: Vec::new(),
            warnings,
            problems,
        };
        for (key, setting) in effective {
            loader.apply(key, setting);
        }
        if loader.problems.is_empty() {
            loader.derive_and_validate(validate);
        }
        if !loader.problems.is_empty() {
            return Err(ConfigError::Values(loader.problems));
        }
        let version = Version {
            timestamp_ms: clock.now_ms(),
            counter: 0,
        };
        let state = State {
            explicit_keys: loader.explicit_keys,
            altered: BTreeMap::new(),
            altered_path: None,
            overlaid: HashMap::new(),
            unknown: loader.unknown,
            save_path: sources.file().map(PathBuf::from),
            version,
        };
        Ok(Self {
            values: ArcSwap::from_pointee(loader.values),
            state: Mutex::new(state),
            validate,
            warnings: loader.warnings,
            clock,
        })
    }

    /// A configuration with these values, neither validated nor saved. For tests and embedded servers.
    #[must_use]
    pub fn from_values(values: T) -> Self {
        let clock = Clock::system();
        let version = Version {
            timestamp_ms: clock.now_ms(),
            counter: 0,
        };
        // Treat every key as set, so that derived values are not computed again.
        let mut explicit_keys = HashMap::new();
        T::keys(&mut |key| {
            explicit_keys.insert(key.name, Origin::Default);
        });
        let state = State {
            explicit_keys,
            altered: BTreeMap::new(),
            altered_path: None,
            overlaid: HashMap::new(),
            unknown: Vec::new(),
            save_path: None,
            version,
        };
        Self {
            values: ArcSwap::from_pointee(values),
            state: Mutex::new(state),
            validate: |_| Ok(()),
            warnings: Vec::new(),
            clock,
        }
    }

    /// The current values. Takes no lock and changes no reference count, so threads do not slow each other down.
    #[must_use]
    pub fn get(&self) -> Snapshot<T> {
        self.values.load()
    }

    /// The current values, in a form that may be held for long or across an await.
    #[must_use]
    pub fn to_arc(&self) -> Arc<T> {
        self.values.load_full()
    }

    /// The warnings from loading the configuration.
    #[must_use]
    pub fn warnings(&self) -> &[Warning] {
        &self.warnings
    }

    /// Time and number of changes.
    #[must_use]
    pub fn version(&self) -> Version {
        self.state.lock().version
    }

    /// Where the value of this key came from.
    #[must_use]
    pub fn origin(&self, key: &str) -> Origin {
        self.state
            .lock()
            .explicit_keys
            .get(key)
            .cloned()
            .unwrap_or(Origin::Default)
    }

    /// Saves later changes to this file, or to none. By default they go to the configuration file (option `-c`), or are not saved
    /// if there is none.
    pub fn store_in(&self, path: impl Into<Option<PathBuf>>) {
        self.state.lock().save_path = path.into();
    }

    /// Changes values at run time. `text` is in properties format, as in the body of `UPDATE_BROKER_CONFIG` and
    /// `UPDATE_NAMESRV_CONFIG`.
    ///
    /// # Errors
    /// As [`Config::update`], or the text is not in properties format.
    pub fn update_text(&self, text: &[u8]) -> Result<Update, UpdateError> {
        self.update(&PropertiesFile::parse(text)?)
    }

    /// Changes values at run time: all of them or none. The new values are first saved to the properties file, whose
    /// other lines stay as they are. A key that mini-MQ ignores is accepted only with its current value.
    ///
    /// # Errors
    /// [`UpdateError`]: a key is unknown or cannot be changed, a value is wrong, values contradict each other, or the
    /// file could not be written.
    pub fn update(&self, requested: &PropertiesFile) -> Result<Update, UpdateError> {
        let mut state = self.state.lock();
        let old = self.values.load_full();
        let mut new = T::clone(&old);
        let mut updated_keys: Vec<&'static Key> = Vec::new();
        // Apply the entries to a copy, so that a failure changes nothing.
        for entry in requested.entries() {
            let key = find_key::<T>(entry.key)
                .ok_or_else(|| UpdateError::Unknown(entry.key.to_owned()))?;
            if !key.mutable {
                // Accept an ignored key if the entry does not change its value.
                let mut candidate = T::clone(&old);
                if key.ignored.is_some()
                    && candidate
                        .set(key.name, entry.value, Reading::RunTime)
                        .is_ok()
                    && differences(&*old, &candidate).is_empty()
                {
                    continue;
                }
                return Err(UpdateError::NotMutable {
                    key: key.name,
                    reason: key.ignored,
                });
            }
            new.set(key.name, entry.value, Reading::RunTime)
                .map_err(|expected| {
                    UpdateError::Value(problem(key, entry.value, expected, Origin::RunTime))
                })?;
            if !updated_keys.iter().any(|known| known.name == key.name) {
                updated_keys.push(key);
            }
        }
        if updated_keys.is_empty() {
            return Ok(Update::default());
        }
        new.derive(&|name| {
            state.explicit_keys.contains_key(name)
                || state.overlaid.contains_key(name)
                || updated_keys.iter().any(|key| key.name == name)
        });
        (self.validate)(&mut new).map_err(|invalid| {
            UpdateError::Value(validation_problem(&new, invalid, Origin::RunTime))
        })?;
        let altered = state.altered_with(&updated_keys, &*old, &new);
        if let Some(path) = &state.altered_path {
            save_altered(path, &new, &altered)?;
        }
        if let Some(path) = &state.save_path {
            save_to_file(path, &new, &updated_keys)?;
        }

        // Nothing can fail from here on.
        let mut update = Update {
            changed: differences(&*old, &new),
            ..Update::default()
        };
        self.values.store(Arc::new(new));
        state.altered = altered;
        state.version = Version {
            timestamp_ms: self.clock.now_ms(),
            counter: state.version.counter + 1,
        };
        for key in updated_keys {
            state.overlaid.remove(key.name);
            let old_origin = state.explicit_keys.insert(key.name, Origin::RunTime);
            if let Some(origin @ (Origin::Environment(_) | Origin::CommandLine)) = old_origin {
                update.overridden_at_start.push((key.name, origin));
            }
        }
        Ok(update)
    }

    /// Changes values in memory only, even those of immutable keys. For values that the server chooses itself, such as
    /// a broker's role after an election.
    pub fn override_with(&self, change: impl FnOnce(&mut T)) {
        let _guard = self.state.lock();
        let mut values = T::clone(&self.values.load_full());
        change(&mut values);
        self.values.store(Arc::new(values));
    }

    /// Whether this key was set explicitly, at startup or by an update.
    pub fn is_given(&self, key: &str) -> bool {
        self.state.lock().explicit_keys.contains_key(key)
    }

    /// The output of the servers' option `-p`: every key as `key=value`, unknown keys last. Secrets are hidden.
    #[must_use]
    pub fn print_all(&self) -> String {
        let include_unknown = true;
        self.print(|_| true, include_unknown)
    }

    /// The output of the servers' option `-m`: the keys declared as `important`, as `key=value`.
    #[must_use]
    pub fn print_important(&self) -> String {
        let include_unknown = false;
        self.print(|key| key.important, include_unknown)
    }

    /// The body of the answer to `GET_BROKER_CONFIG` and `GET_NAMESRV_CONFIG`, in properties format: every key that has
    /// a value, and the unknown keys read at startup. Secrets are masked.
    #[must_use]
    pub fn export(&self) -> String {
        let mut out = String::new();
        self.for_each_unique_key(|key, value| {
            if let Some(value) = mask_secret(key, value) {
                append_pair(&mut out, key.name, &value);
            }
        });
        for (key, value) in &self.state.lock().unknown {
            append_pair(&mut out, key, value);
        }
        out
    }

    fn print(&self, is_selected: impl Fn(&Key) -> bool, include_unknown: bool) -> String {
        let mut out = String::new();
        let mut line = |key: &str, value: &str| {
            out.push_str(key);
            out.push('=');
            out.push_str(value);
            out.push('\n');
        };
        self.for_each_unique_key(|key, value| {
            if is_selected(key) {
                line(key.name, &mask_secret(key, value).unwrap_or_default());
            }
        });
        if include_unknown {
            self.state
                .lock()
                .unknown
                .iter()
                .for_each(|(key, value)| line(key, value));
        }
        out
    }

    /// Visits each key once, even if several sections declare it.
    fn for_each_unique_key(&self, mut visit: impl FnMut(&'static Key, Option<String>)) {
        let mut seen = HashSet::new();
        self.values.load().show(&mut |key, value| {
            if seen.insert(key.name) {
                visit(key, value);
            }
        });
    }
}

impl<T: Section> std::fmt::Debug for Config<T> {
    /// Leaves out the values, because some are secret.
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Config")
            .field("version", &self.version())
            .finish_non_exhaustive()
    }
}

struct Loader<T> {
    values: T,
    explicit_keys: HashMap<&'static str, Origin>,
    unknown: Vec<(String, String)>,
    warnings: Vec<Warning>,
    problems: Vec<Problem>,
}

impl<T: Section> Loader<T> {
    /// `key` is `None` if the setting's key is unknown.
    fn apply(&mut self, key: Option<&'static Key>, setting: RawSetting) {
        // An unknown or ignored key usually causes only a warning. It is an error if the operator may rely on it for
        // durability or security.
        if key.is_none_or(|key| key.ignored.is_some())
            && let Some(expected) = safety::rejection_reason(&setting.key, &setting.value)
        {
            let value = mask_if_secret(&setting.key, &setting.value);
            self.problems.push(Problem {
                origin: setting.origin,
                key: setting.key,
                value,
                expected,
            });
            return;
        }
        match key {
            Some(key) => self.set_known(key, &setting.value, setting.origin),
            None => self.keep_unknown(setting),
        }
    }

    fn keep_unknown(&mut self, RawSetting { key, value, origin }: RawSetting) {
        self.warnings.push(match adapted::replacement_advice(&key) {
            Some(reason) => Warning::Literal {
                origin,
                key: key.clone(),
                reason,
            },
            None => Warning::Unknown {
                origin,
                key: key.clone(),
                similar: most_similar::<T>(&key),
            },
        });
        let value = mask_if_secret(&key, &value);
        self.unknown.push((key, value));
    }

    fn set_known(&mut self, key: &'static Key, value: &str, origin: Origin) {
        if let Some(reason) = key.ignored {
            self.warnings.push(Warning::Ignored {
                origin: origin.clone(),
                key: key.name,
                reason,
            });
        }
        // `remark` becomes a warning, or part of the error if the value cannot be parsed.
        let (effective_value, remark) = match adapted::clamped(key.name, value) {
            Some(clamped) => (clamped.value, Some(clamped.reason)),
            None => (value, literal_syntax_warning(value)),
        };
        let parsed = self.values.set(key.name, effective_value, Reading::Start);
        match (parsed, remark) {
            (Err(mut expected), _) => {
                expected.extend(remark.into_iter().flat_map(|reason| ["; ", reason]));
                self.problems
                    .push(problem(key, value, expected, origin.clone()));
            }
            (Ok(_), Some(reason)) => self.warnings.push(Warning::Literal {
                origin: origin.clone(),
                key: key.name.to_owned(),
                reason,
            }),
            (Ok(_), None) => {}
        }
        self.explicit_keys.insert(key.name, origin);
    }

    fn derive_and_validate(&mut self, validate: Finish<T>) {
        let explicit_keys = &self.explicit_keys;
        self.values.derive(&|name| explicit_keys.contains_key(name));
        if let Err(invalid) = validate(&mut self.values) {
            let origin = explicit_keys
                .get(invalid.key)
                .cloned()
                .unwrap_or(Origin::Default);
            self.problems
                .push(validation_problem(&self.values, invalid, origin));
        }
    }
}

/// The last setting of each key, with the key's declaration if it is known. Only these are parsed, so an invalid value
/// that is overridden is not an error.
fn last_of_each_key<T: Section>(
    ordered: Vec<RawSetting>,
) -> Vec<(Option<&'static Key>, RawSetting)> {
    let mut effective: Vec<(Option<&'static Key>, RawSetting)> = Vec::new();
    for setting in ordered {
        let key = find_key::<T>(&setting.key);
        let name = |key: Option<&'static Key>, setting: &RawSetting| {
            key.map_or(setting.key.clone(), |key| key.name.to_owned())
        };
        effective.retain(|(other_key, other)| name(*other_key, other) != name(key, &setting));
        effective.push((key, setting));
    }
    effective
}

/// The text of a key's setting in `effective`, or else of the key's default. `None` if the text is blank.
fn effective_value_of<T: Section>(
    effective: &[(Option<&'static Key>, RawSetting)],
    name: &str,
) -> Option<String> {
    let found = effective
        .iter()
        .find(|(key, _)| key.is_some_and(|key| key.is(name)));
    let mut value = found.map(|(_, setting)| setting.value.clone());
    if value.is_none() {
        T::default().show(&mut |key, default| {
            if key.is(name) {
                value = default;
            }
        });
    }
    value.filter(|value| !value.trim().is_empty())
}

/// Expands `~` and variables in the values of path keys. A path that exists as written is kept, because it may hold a
/// store.
fn expand_paths<T: Section>(
    effective: &mut [(Option<&'static Key>, RawSetting)],
    warnings: &mut Vec<Warning>,
    problems: &mut Vec<Problem>,
) {
    for at in 0..effective.len() {
        let (Some(key), RawSetting { value, origin, .. }) = &effective[at] else {
            continue;
        };
        if !paths::is_path(key) {
            continue;
        }
        if paths::exists_as_written(value) {
            warnings.push(Warning::Literal {
                origin: origin.clone(),
                key: key.name.to_owned(),
                reason: "the path exists letter by letter, so ~ and $ are not expanded; move it, and write the whole \
                         path",
            });
            continue;
        }
        match paths::expand(value, &|name| effective_value_of::<T>(effective, name)) {
            Ok(expanded) => effective[at].1.value = expanded,
            Err(expected) => problems.push(problem(key, value, expected, origin.clone())),
        }
    }
}

fn literal_syntax_warning(value: &str) -> Option<&'static str> {
    let value = value.trim();
    let quoted = |quote| value.len() > 1 && value.starts_with(quote) && value.ends_with(quote);
    if value.contains(" #") || value.contains("\t#") {
        Some("the # and what follows it belong to the value; a comment needs a line of its own")
    } else if quoted('"') || quoted('\'') {
        Some("the quotes belong to the value; leave them out")
    } else {
        None
    }
}

fn save_to_file<T: Section>(
    path: &std::path::Path,
    values: &T,
    keys: &[&'static Key],
) -> Result<(), UpdateError> {
    let not_properties = |source| UpdateError::StoreNotProperties {
        path: path.into(),
        source,
    };
    let bytes = match std::fs::read(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            let error = atomic_file::AtomicFileError::Io {
                step: "read",
                path: path.into(),
                source: error,
            };
            return Err(UpdateError::NotStored(error));
        }
        other => other.unwrap_or_default(),
    };
    let mut file = PropertiesFile::parse(&bytes).map_err(not_properties)?;
    values.show(&mut |key, value| {
        if keys.iter().any(|changed| changed.name == key.name) {
            key.aliases.iter().for_each(|alias| _ = file.remove(alias));
            file.set(key.name, &value.unwrap_or_default());
        }
    });
    // A new file is readable only by its owner, because some keys are secret.
    Ok(atomic_file::write_private_with_backup(
        path,
        &file.to_bytes(),
    )?)
}

fn mask_secret(key: &Key, value: Option<String>) -> Option<String> {
    value.map(|value| {
        if key.secret && !value.is_empty() {
            SECRET_MASK.to_owned()
        } else {
            value
        }
    })
}

fn problem(key: &Key, value: &str, expected: String, origin: Origin) -> Problem {
    let value = if key.secret { SECRET_MASK } else { value };
    Problem {
        origin,
        key: key.name.into(),
        value: value.into(),
        expected,
    }
}

fn validation_problem<T: Section>(values: &T, invalid: Invalid, origin: Origin) -> Problem {
    let mut displayed_value = None;
    values.show(&mut |key, value| {
        if key.name == invalid.key {
            displayed_value = mask_secret(key, value);
        }
    });
    Problem {
        origin,
        key: invalid.key.into(),
        value: displayed_value.unwrap_or_default(),
        expected: invalid.expected,
    }
}

/// The keys whose values differ, with secrets masked. A key that several sections declare is reported once.
fn differences<T: Section>(old: &T, new: &T) -> Vec<Change> {
    let mut before = HashMap::new();
    old.show(&mut |key, value| {
        before.entry(key.name).or_insert(value);
    });
    let mut changed = Vec::new();
    new.show(&mut |key, value| {
        if let Some(old) = before.remove(key.name)
            && old != value
        {
            changed.push(Change {
                key: key.name,
                old: mask_secret(key, old),
                new: mask_secret(key, value),
            });
        }
    });
    changed
}

fn most_similar<T: Section>(name: &str) -> Option<&'static str> {
    let mut known = Vec::new();
    T::keys(&mut |key| known.push(key.name));
    similar::most_similar(name, known)
}
