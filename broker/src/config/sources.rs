//! Merges the sources of a broker's configuration. From the lowest precedence to the highest, they are presets, file,
//! run-time changes, environment and command line. The catalog's broker keys are applied later, once the store is open
//! (`catalog/key_overlay.rs`).
//!
//! "Altered" keys were changed at run time, as by `mqadmin broker alter`, and saved in the store.
//!
//! Releases up to 0.1.5 ignore some of these sources, depending on the program. An upgrade could thus activate a
//! forgotten value that loses messages, such as a short retention. The first start after an upgrade therefore saves a
//! list of such risky values (`IgnoredKeys`), and those stay ignored.

use std::path::{Path, PathBuf};

use minimq_common::config::{
    Config, ConfigError, LayeredConfig, Origin, RawSetting, Sources, Warning, find_key,
};

use super::BrokerConfig;
use super::by_name::is_local_key;
use super::upgrade::{self, IgnoredKeys};

/// Relative to the store's root.
const ALTERED_FILE: &str = "config/broker.properties";

/// The program that runs a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    /// `mqbroker`.
    Broker,
    /// `minimq`, or an embedded cluster.
    Cluster,
    /// `minimq node`.
    Node,
}

/// The source of an assignment. A later layer overrides an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Layer {
    Preset,
    /// The altered keys in the store, when `mqbroker` runs with `-c`. Such a broker saves run-time changes in its
    /// configuration file. So the keys in the store are left over from a run without `-c`, and the file overrides them.
    FormerlyAltered,
    File,
    Altered,
    Environment,
    CommandLine,
    Fixed,
}

#[derive(Clone)]
struct Assignment {
    layer: Layer,
    setting: RawSetting,
}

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
    /// Lets the program reject a key and value from a file or an environment variable. Returns the reason and what to
    /// use instead, or `None` to accept.
    pub objection: &'a dyn Fn(&str, &str) -> Option<&'static str>,
}

/// What loading may do with the files of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreAccess {
    /// Nothing, because the store's folder is not chosen yet.
    None,
    /// Read the altered keys and the list of ignored values.
    Read,
    /// Also save that list. For a broker that is about to open its store.
    Write,
}

impl BrokerSources<'_> {
    /// Reads and merges all sources. The result has a warning for each key that is ignored.
    ///
    /// # Errors
    /// A file cannot be read, or a value is wrong.
    pub fn load(&self, access: StoreAccess) -> Result<Config<BrokerConfig>, ConfigError> {
        let mut warnings = Vec::new();
        // Read the sources outside the store first, since they say where the store is.
        let mut assignments = self.assignments_outside_store(&mut warnings)?;
        let root = self.baseline(&assignments)?.store.store_path_root_dir;
        let mut ignored = IgnoredKeys::default();
        if access != StoreAccess::None {
            assignments.extend(self.altered_keys(&root, &mut warnings)?);
            ignored = IgnoredKeys::open(&root)?;
        }
        assignments.sort_by_key(|assignment| assignment.layer);

        let baseline = self.baseline(&assignments)?;
        let mut rejected = Vec::new();
        assignments.retain(|assignment| {
            let reason = self.rejection(assignment, &baseline, &mut ignored);
            rejected.extend(reason.map(|reason| (assignment.setting.clone(), reason)));
            reason.is_none()
        });
        rejected.extend(conflicts_with_altered_keys(&assignments));

        let mut config = resolve(&self.user, assignments.iter(), warnings)?;
        for (RawSetting { key, value, origin }, reason) in rejected {
            // Do not warn if the key has ended up with the rejected value anyway.
            if !config.get().has_value(&key, &value) {
                config.add_warning(Warning::Literal {
                    origin,
                    key,
                    reason,
                });
            }
        }
        config.store_in(
            self.writable_file()
                .unwrap_or_else(|| root.join(ALTERED_FILE)),
        );
        // Save the list of ignored values only if the configuration is valid, because a saved list is never computed
        // again.
        if access == StoreAccess::Write && config.get().check().is_ok() {
            ignored.save_if_missing(&root);
        }
        Ok(config)
    }

    /// As in RocketMQ, `mqbroker` writes changes into the file of `-c`.
    fn writable_file(&self) -> Option<PathBuf> {
        self.user
            .file()
            .filter(|_| self.program == Program::Broker)
            .map(PathBuf::from)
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

    fn altered_keys(
        &self,
        root: &Path,
        warnings: &mut Vec<Warning>,
    ) -> Result<Vec<Assignment>, ConfigError> {
        let layer = match self.writable_file() {
            Some(_) => Layer::FormerlyAltered,
            None => Layer::Altered,
        };
        let file = Some(root.join(ALTERED_FILE)).filter(|path| path.exists());
        let stored =
            Config::<BrokerConfig>::read_given(&Sources::default().with_file(file), warnings)?;
        Ok(stored
            .into_iter()
            .map(|given| Assignment::new(layer, given))
            .collect())
    }

    /// Whether releases up to 0.1.5 apply this assignment too, so that an upgrade cannot newly activate it.
    fn is_read_by_all_releases(&self, Assignment { layer, setting }: &Assignment) -> bool {
        match layer {
            Layer::Preset | Layer::CommandLine | Layer::Fixed => true,
            // In those releases, a preset overrides the file.
            Layer::File => self.presets.iter().all(|(key, _)| *key != setting.key),
            Layer::FormerlyAltered | Layer::Altered => self.program == Program::Node,
            Layer::Environment => self.program == Program::Broker,
        }
    }

    /// The configuration as releases up to 0.1.5 would load it. A value is risky if it endangers messages compared with
    /// this baseline. The store's path also comes from here.
    fn baseline(&self, assignments: &[Assignment]) -> Result<BrokerConfig, ConfigError> {
        let read = assignments
            .iter()
            .filter(|assignment| self.is_read_by_all_releases(assignment));
        Ok(BrokerConfig::clone(
            &resolve(&Sources::default(), read, Vec::new())?.get(),
        ))
    }

    /// The reason to ignore an assignment, or `None` to apply it. On an upgrade, adds risky values to `ignored`.
    fn rejection(
        &self,
        assignment: &Assignment,
        baseline: &BrokerConfig,
        ignored: &mut IgnoredKeys,
    ) -> Option<&'static str> {
        let RawSetting { key, value, .. } = &assignment.setting;
        let is_altered = matches!(assignment.layer, Layer::Altered | Layer::FormerlyAltered);
        // The store's path cannot come from the store itself. An altered `listenPort` is only the advertised port, such
        // as a container's mapped port, and not the port to bind.
        if is_altered && ["listenPort", "storePathRootDir"].contains(&key.as_str()) {
            return Some("it has no effect in this file: give it at the start, or remove the line");
        }
        if self.is_read_by_all_releases(assignment) {
            // Another program may have listed an altered value as ignored. For example, the store was upgraded under
            // `minimq`, and is now run by `minimq node`.
            return (is_altered && ignored.contains(key, value)).then_some(upgrade::REASON);
        }
        if let Some(objection) = (self.objection)(key, value) {
            return Some(objection);
        }
        // On the first start after an upgrade, list the values that could lose messages, and the altered keys that are
        // specific to one machine.
        if ignored.is_upgrade()
            && (upgrade::endangers_messages(baseline, key, value)
                || is_altered && is_local_key(key))
        {
            ignored.add(key, value);
        }
        ignored.contains(key, value).then_some(upgrade::REASON)
    }
}

impl Assignment {
    /// Replaces an alias of the key by its declared name, so that assignments can be compared by key.
    fn new(layer: Layer, mut setting: RawSetting) -> Self {
        if let Some(declared) = find_key::<BrokerConfig>(&setting.key) {
            declared.name.clone_into(&mut setting.key);
        }
        Self { layer, setting }
    }
}

fn resolve<'a>(
    sources: &Sources,
    assignments: impl Iterator<Item = &'a Assignment>,
    warnings: Vec<Warning>,
) -> Result<Config<BrokerConfig>, ConfigError> {
    let given = assignments.map(|assignment| assignment.setting.clone());
    Config::load_given(sources, given.collect(), warnings)
}

/// Returns each assignment that loses a conflict between an altered key and another source, with a warning. The warning
/// is needed because an operator would not look for keys in the store.
fn conflicts_with_altered_keys(
    assignments: &[Assignment],
) -> impl Iterator<Item = (RawSetting, &'static str)> {
    assignments.iter().filter_map(|loser| {
        let winner = assignments.iter().rfind(|other| other.setting.key == loser.setting.key)?;
        let reason = match (loser.layer, winner.layer) {
            (Layer::File, Layer::Altered) => {
                "it has no effect, because `mqadmin broker alter` has changed the key: remove it from \
                 config/broker.properties in the store"
            }
            (Layer::Altered | Layer::FormerlyAltered, winning_layer) if winning_layer != loser.layer => {
                "this change has no effect, because an option, a variable or the file of -c sets the key too: remove \
                 one of the two"
            }
            _ => return None,
        };
        Some((loser.setting.clone(), reason))
    })
}
