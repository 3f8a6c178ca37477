//! The sources of a broker's keys, in their order of precedence.

use std::path::Path;

use minimq_common::config::{Config, ConfigError, RawSetting, Sources, Warning, find_key};

use super::BrokerConfig;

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

/// The source of an assignment. A later layer overrides an earlier one. The catalog's keys come between `CommandLine`
/// and `Altered`, once the store is open (`catalog/key_overlay.rs`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Layer {
    Preset,
    File,
    Environment,
    CommandLine,
    /// Changed at run time, as by `mqadmin broker alter`, and saved in the store.
    Altered,
    /// Derived by the program from its options.
    Fixed,
}

#[derive(Clone)]
pub(crate) struct Assignment {
    pub(crate) layer: Layer,
    pub(crate) setting: RawSetting,
}

impl Assignment {
    /// Replaces an alias of the key by its declared name, so that assignments can be compared by key.
    pub(crate) fn new(layer: Layer, mut setting: RawSetting) -> Self {
        if let Some(declared) = find_key::<BrokerConfig>(&setting.key) {
            declared.name.clone_into(&mut setting.key);
        }
        Self { layer, setting }
    }

    /// The lines of a file in the store; none if it does not exist.
    pub(crate) fn of_store_file(
        path: &Path,
        warnings: &mut Vec<Warning>,
    ) -> Result<Vec<Self>, ConfigError> {
        let sources = Sources::default().with_file(path.exists().then(|| path.to_owned()));
        let lines = Config::<BrokerConfig>::read_given(&sources, warnings)?.into_iter();
        Ok(lines.map(|line| Self::new(Layer::Altered, line)).collect())
    }
}

/// Builds a configuration in which the last assignment of each key counts.
pub(crate) fn resolve<'a>(
    sources: &Sources,
    assignments: impl IntoIterator<Item = &'a Assignment>,
    warnings: Vec<Warning>,
) -> Result<Config<BrokerConfig>, ConfigError> {
    let given = assignments
        .into_iter()
        .map(|assignment| assignment.setting.clone());
    Config::load_given(sources, given.collect(), warnings)
}
