//! Merges the sources of a broker's configuration. `Layer` has their order.

use std::path::Path;

use minimq_common::config::{Config, ConfigError, Origin, RawSetting, Sources, Warning, find_key};

use crate::config::layers::{Assignment, Layer, resolve};
use crate::config::{BrokerConfig, Program};
use crate::migrate::altered_keys::FormerOrder;

/// Relative to the store's root. A store that was opened before, and lacks this file, is of an earlier release.
const ALTERED_FILE: &str = "config/altered.properties";
/// A store has this file once a broker has opened it, so its absence marks a new (or freshly restored) store.
const LOCK_FILE: &str = "lock";

const HIDDEN_BY_ALTER: &str = "it has no effect, because config/altered.properties in the store has the key. `mqadmin \
    broker alter --unset` ends that; for a key that cannot change at run time, remove its line there";

/// All sources of a broker's configuration.
pub struct BrokerSources<'a> {
    /// Who runs the broker.
    pub program: Program,
    /// The program's own defaults.
    pub presets: Vec<(String, String)>,
    /// The user's file, environment and command line.
    pub user: Sources,
    /// The program's own values that no source overrides.
    pub fixed: Vec<(String, String)>,
    /// Lets the program reject a key and value from a file, a variable or the store. Returns the reason and what to
    /// use instead, or `None` to accept.
    pub objection: &'a dyn Fn(&str, &str) -> Option<&'static str>,
}

/// What loading may do with the files of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreAccess {
    /// Nothing, because the store's folder is not chosen yet.
    None,
    /// Read the altered keys.
    Read,
    /// Also create their file in a new store. For a broker that is about to open its store.
    Write,
}

impl BrokerSources<'_> {
    /// Reads and merges all sources. The result has a warning for each key that is ignored.
    ///
    /// # Errors
    /// A file cannot be read, or a value is wrong.
    pub fn load(&self, access: StoreAccess) -> Result<Config<BrokerConfig>, ConfigError> {
        let (mut warnings, mut ignored) = (Vec::new(), Vec::new());
        // Read the sources outside the store first, since they say where the store is.
        let mut assignments = self.assignments_outside_store(&mut warnings)?;
        self.remove_rejected(&mut assignments, &mut ignored);
        let unaltered = resolve(&self.user, &assignments, Vec::new())?;
        let root = unaltered.get().store.store_path_root_dir.clone();
        let is_new_store = !root.join(LOCK_FILE).exists();

        let mut altered = match access {
            StoreAccess::None => Vec::new(),
            _ if is_new_store || root.join(ALTERED_FILE).exists() => {
                self.saved_alterations(&root, &assignments, &mut warnings)?
            }
            _ => {
                let former = FormerOrder {
                    program: self.program,
                    has_own_file: self.has_own_file(),
                    assignments: &assignments,
                };
                former.altered_keys(&root, &mut warnings)?
            }
        };
        self.remove_rejected(&mut altered, &mut ignored);
        let is_hidden = |given: &&Assignment| {
            (Layer::File..=Layer::CommandLine).contains(&given.layer)
                && altered
                    .iter()
                    .any(|line| line.setting.key == given.setting.key)
        };
        ignored.extend(
            assignments
                .iter()
                .filter(is_hidden)
                .map(|given| (given.setting.clone(), HIDDEN_BY_ALTER)),
        );
        assignments.extend(altered.iter().cloned());
        assignments.sort_by_key(|assignment| assignment.layer);

        let mut config = resolve(&self.user, &assignments, warnings)?;
        for (RawSetting { key, value, origin }, reason) in ignored {
            // Do not warn if the key has ended up with the ignored value anyway.
            if !config.get().has_value(&key, &value) {
                config.add_warning(Warning::Literal {
                    origin,
                    key,
                    reason,
                });
            }
        }
        for key in altered
            .iter()
            .filter_map(|line| find_key::<BrokerConfig>(&line.setting.key))
        {
            config.mark_altered(key.name, &unaltered);
        }
        if !self.has_own_file() {
            config.store_in(None);
        }
        config.save_altered_in(root.join(ALTERED_FILE));
        // Without the file, the start after one that has failed would take the store for that of an earlier release. An
        // error is ignored, because a broker must start on a full disk.
        if access == StoreAccess::Write && is_new_store && config.get().check().is_ok() {
            let _ = config.save_altered();
        }
        Ok(config)
    }

    /// As in RocketMQ, `mqbroker` also writes changes into the file of `-c`.
    fn has_own_file(&self) -> bool {
        self.program == Program::Broker && self.user.file().is_some()
    }

    fn assignments_outside_store(
        &self,
        warnings: &mut Vec<Warning>,
    ) -> Result<Vec<Assignment>, ConfigError> {
        let program_assignment = |layer, (key, value): &(String, String)| {
            Assignment::new(
                layer,
                RawSetting {
                    key: key.clone(),
                    value: value.clone(),
                    origin: Origin::Default,
                },
            )
        };
        let user_assignments = Config::<BrokerConfig>::read_given(&self.user, warnings)?
            .into_iter()
            .map(|given| {
                let layer = match given.origin {
                    Origin::File(..) => Layer::File,
                    Origin::Environment(_) => Layer::Environment,
                    _ => Layer::CommandLine,
                };
                Assignment::new(layer, given)
            });
        let presets = self
            .presets
            .iter()
            .map(|pair| program_assignment(Layer::Preset, pair));
        let fixed = self
            .fixed
            .iter()
            .map(|pair| program_assignment(Layer::Fixed, pair));
        Ok(presets.chain(user_assignments).chain(fixed).collect())
    }

    /// RocketMQ's users end a change by editing the file of `-c`. So a key is no longer altered once that file has
    /// another value for it.
    fn saved_alterations(
        &self,
        root: &Path,
        assignments: &[Assignment],
        warnings: &mut Vec<Warning>,
    ) -> Result<Vec<Assignment>, ConfigError> {
        let mut altered = Assignment::of_store_file(&root.join(ALTERED_FILE), warnings)?;
        if self.has_own_file() {
            let of_file = Vec::from_iter(
                assignments
                    .iter()
                    .filter(|given| given.layer == Layer::File),
            );
            altered.retain(|Assignment { setting, .. }| {
                let in_file = of_file
                    .iter()
                    .rfind(|given| given.setting.key == setting.key);
                in_file.is_none_or(|given| given.setting.value.trim() == setting.value.trim())
            });
        }
        Ok(altered)
    }

    /// Moves the assignments that must not count to `ignored`, each with the reason.
    fn remove_rejected(
        &self,
        assignments: &mut Vec<Assignment>,
        ignored: &mut Vec<(RawSetting, &'static str)>,
    ) {
        assignments.retain(|Assignment { layer, setting }| {
            let reason = match (layer, setting.key.as_str()) {
                // The store's path cannot come from the store itself. An altered `listenPort` is only the advertised
                // port, such as a container's mapped port, and not the port to bind.
                (Layer::Altered, "listenPort" | "storePathRootDir") => {
                    Some("it has no effect in this file: give it at the start, or remove the line")
                }
                // A node objects only to variables.
                (Layer::Altered, _) if self.program == Program::Node => None,
                (Layer::File | Layer::Environment | Layer::Altered, key) => {
                    (self.objection)(key, &setting.value)
                }
                (Layer::Preset | Layer::CommandLine | Layer::Fixed, _) => None,
            };
            ignored.extend(reason.map(|reason| (setting.clone(), reason)));
            reason.is_none()
        });
    }
}
