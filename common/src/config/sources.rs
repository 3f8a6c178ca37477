//! Collects a server's configuration values at startup. In order of increasing precedence, they come from the
//! properties file, values supplied by the program, environment variables, and the command line.

use std::cell::LazyCell;
use std::path::{Path, PathBuf};

use super::{ConfigError, Key, Origin, Problem, Section, Warning, security};
use crate::properties_file::PropertiesFile;

/// The sources of configuration. The environment is empty unless [`Sources::with_environment`] is called, so that
/// tests do not depend on it.
#[derive(Debug, Clone, Default)]
pub struct Sources {
    file: Option<PathBuf>,
    values: Vec<(String, String, Origin)>,
    environment: Vec<(String, String)>,
    command_line: Vec<(String, String)>,
    stray_arguments: Vec<String>,
}

impl Sources {
    /// Sets the properties file (option `-c`).
    #[must_use]
    pub fn with_file(mut self, path: Option<PathBuf>) -> Self {
        self.file = path;
        self
    }

    /// Adds keys with their values and origins. They override the file, and the environment overrides them.
    #[must_use]
    pub fn with_values(mut self, values: Vec<(String, String, Origin)>) -> Self {
        self.values.extend(values);
        self
    }

    /// Adds the environment of this process.
    #[must_use]
    pub fn with_environment(self) -> Self {
        let all = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        self.with_variables(all)
    }

    /// Adds these variables as the environment.
    #[must_use]
    pub fn with_variables(mut self, all: impl IntoIterator<Item = (String, String)>) -> Self {
        self.environment = all
            .into_iter()
            .filter(|(name, _)| {
                name.starts_with(ENV_PREFIX) || JAVA_OPTIONS.contains(&name.as_str())
            })
            .collect();
        self
    }

    /// Adds an argument of `--set`.
    ///
    /// # Errors
    /// [`ConfigError::NotAPair`] when it holds no `=`.
    pub fn set(&mut self, pair: &str) -> Result<(), ConfigError> {
        let (key, value) = pair
            .split_once('=')
            .ok_or_else(|| ConfigError::NotAPair(pair.to_owned()))?;
        self.set_key(key.trim(), value);
        Ok(())
    }

    /// Sets a key on behalf of a dedicated command-line option, as `-n` sets `namesrvAddr`.
    pub fn set_key(&mut self, key: &str, value: &str) {
        self.command_line.push((key.to_owned(), value.to_owned()));
    }

    /// Adds command-line arguments that belong to no option. They set nothing, and cause a warning.
    #[must_use]
    pub fn with_surplus_words(mut self, stray_arguments: &[String]) -> Self {
        self.stray_arguments = stray_arguments.to_vec();
        self
    }

    /// The properties file (option `-c`), if there is one.
    #[must_use]
    pub fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// Finds attempts to turn on a security feature, such as TLS, that would silently have no effect: in stray
    /// arguments, in Java options, or in unknown environment variables. `value_of` returns the effective value of a
    /// key.
    pub(super) fn ignored_security_settings<T: Section>(
        &self,
        value_of: &dyn Fn(&str) -> Option<String>,
    ) -> Vec<Problem> {
        let problem = |origin, key: &str, value: &str, expected| Problem {
            origin,
            key: key.to_owned(),
            value: security::mask_if_secret(key, value),
            expected,
        };
        let known = LazyCell::new(known_variables::<T>);
        let mut problems = Vec::new();
        let mut misplaced_settings = Vec::new();
        for argument in &self.stray_arguments {
            misplaced_settings.extend(
                security::security_settings(argument).map(|pair| (Origin::CommandLine, pair)),
            );
        }
        for (name, value) in &self.environment {
            let origin = || Origin::Environment(name.clone());
            if JAVA_OPTIONS.contains(&name.as_str()) {
                let tls_settings =
                    security::security_settings(value).filter(|(key, _)| key.starts_with("tls."));
                misplaced_settings.extend(tls_settings.map(|pair| (origin(), pair)));
            } else if !known.contains(name)
                && ENABLING_VALUES
                    .iter()
                    .any(|on| on.eq_ignore_ascii_case(value.trim()))
                && let Some(expected) = security::rejection_reason(name, value)
            {
                problems.push(problem(origin(), name, value, expected.to_owned()));
            }
        }
        // A misplaced setting is harmless if the configuration gives the key the same value anyway.
        for (origin, (key, value)) in misplaced_settings {
            if value_of(key).is_none_or(|effective| effective.trim() != value) {
                problems.push(problem(
                    origin,
                    key,
                    value,
                    // This text follows the word "expected" in the error message.
                    "it after --set, or in the file of -c: here it has no effect".to_owned(),
                ));
            }
        }
        problems
    }

    /// Warns of environment variables whose name is at most one typo away from a key's. A name that differs more may be
    /// meant for another server or program.
    fn misspelt_variables<T: Section>(&self) -> Vec<Warning> {
        let normalized = |name: &str| name.trim_start_matches(ENV_PREFIX).replace('_', "");
        let is_one_typo_away = |name: &str, known: &str| {
            name.len().abs_diff(known.len()) <= 1 && strsim::osa_distance(name, known) <= 1
        };
        let known = LazyCell::new(known_variables::<T>);
        let is_misspelt = |name: &&String| {
            name.starts_with(ENV_PREFIX)
                && !known.contains(name)
                && !CLIENT_VARIABLES.contains(&name.as_str())
                && known
                    .iter()
                    .any(|known| is_one_typo_away(&normalized(name), &normalized(known)))
        };
        let names = self.environment.iter().map(|(name, _)| name);
        let warning = |name: &String| Warning::Literal {
            origin: Origin::Environment(name.clone()),
            key: name.trim_start_matches(ENV_PREFIX).to_owned(),
            reason: "it has no effect, because no key is spelt so: write the key in upper case, without _ between its \
                     words",
        };
        names.filter(is_misspelt).map(warning).collect()
    }

    /// Warns of each `-D` option for Java, since mini-MQ ignores them all. Even `user.home` must stay ignored:
    /// otherwise a server that has it set would, after an upgrade, no longer find its store under `$HOME`.
    fn java_property_warnings(&self) -> Vec<Warning> {
        let mut warnings = Vec::new();
        for (variable, options) in &self.environment {
            if !JAVA_OPTIONS.contains(&variable.as_str()) {
                continue;
            }
            for option in options.split_whitespace() {
                let option = option.trim_matches(['"', '\'']);
                let name = option.split_once('=').map_or(option, |(name, _)| name);
                if let Some(property) = name.strip_prefix("-D") {
                    warnings.push(Warning::Literal {
                        origin: Origin::Environment(variable.clone()),
                        key: name.to_owned(),
                        reason: advice_on_java_property(property),
                    });
                }
            }
        }
        warnings
    }

    /// All values that were set, in order of increasing precedence.
    pub(super) fn read_settings<T: Section>(
        &self,
        warnings: &mut Vec<Warning>,
    ) -> Result<Vec<RawSetting>, ConfigError> {
        let mut settings = Vec::new();
        warnings.extend(self.stray_arguments.iter().cloned().map(Warning::Word));
        warnings.extend(self.java_property_warnings());
        warnings.extend(self.misspelt_variables::<T>());
        if let Some(path) = &self.file {
            let bytes = std::fs::read(path).map_err(|source| ConfigError::Unreadable {
                path: path.clone(),
                source,
            })?;
            let file =
                PropertiesFile::parse(&bytes).map_err(|source| ConfigError::NotProperties {
                    path: path.clone(),
                    source,
                })?;
            let mut seen = std::collections::HashSet::new();
            for entry in file.entries() {
                let origin = Origin::File(path.clone(), entry.line);
                if entry.key.starts_with('{') {
                    return Err(json_file_error(origin));
                }
                if !seen.insert(entry.key.to_owned()) {
                    warnings.push(Warning::Repeated {
                        origin: origin.clone(),
                        key: entry.key.into(),
                    });
                }
                settings.push(RawSetting {
                    key: entry.key.into(),
                    value: entry.value.into(),
                    origin,
                });
            }
        }
        settings.extend(
            self.values
                .iter()
                .cloned()
                .map(|(key, value, origin)| RawSetting { key, value, origin }),
        );
        T::keys(&mut |key: &'static Key| {
            // The main name comes last, so that its variable overrides those of the aliases.
            for key_name in key.aliases.iter().chain(std::iter::once(&key.name)) {
                // Startup goes through hundreds of keys several times. To save time, build a key's variable name only
                // if the environment has a name of that length.
                let len = ENV_PREFIX.len() + key_name.len();
                if !self.environment.iter().any(|(name, _)| name.len() == len) {
                    continue;
                }
                let variable = environment_name(key_name);
                if let Some((_, value)) =
                    self.environment.iter().find(|(name, _)| *name == variable)
                {
                    let origin = Origin::Environment(variable);
                    settings.push(RawSetting {
                        key: key.name.into(),
                        value: value.clone(),
                        origin,
                    });
                }
            }
        });
        settings.extend(self.command_line.iter().map(|(key, value)| RawSetting {
            key: key.clone(),
            value: value.clone(),
            origin: Origin::CommandLine,
        }));
        Ok(settings)
    }
}

/// One `key=value` from a configuration source.
#[derive(Clone)]
pub struct RawSetting {
    /// The key, as its source spells it.
    pub key: String,
    /// The value, not yet parsed.
    pub value: String,
    /// Where it was set.
    pub origin: Origin,
}

const ENV_PREFIX: &str = "MINIMQ_";
/// The environment variables whose options RocketMQ's start scripts pass to Java. RocketMQ's users set the `tls.` keys
/// there, where mini-MQ does not apply them.
const JAVA_OPTIONS: [&str; 2] = ["JAVA_OPT", "JAVA_OPT_EXT"];
/// An unknown `MINIMQ_` variable counts as a request for security only if it has one of these values. With another
/// value, the variable may belong to another program. For example, Kubernetes sets `MINIMQ_SERVICE_PORT_TLS` for a
/// service named `minimq`.
const ENABLING_VALUES: [&str; 6] = ["true", "yes", "on", "1", "enforcing", "require"];
/// Variables that look like misspelt keys, but cause no warning because `mqadmin` reads them.
const CLIENT_VARIABLES: [&str; 2] = ["MINIMQ_ACCESS_KEY", "MINIMQ_SECRET_KEY"];

fn known_variables<T: Section>() -> Vec<String> {
    let mut variables = Vec::new();
    T::keys(&mut |key| {
        let names = key.aliases.iter().chain([&key.name]);
        variables.extend(names.map(|name| environment_name(name)));
    });
    variables
}

fn advice_on_java_property(property: &str) -> &'static str {
    if property == "user.home" {
        "it has no effect, so the data is not stored there: set the variable HOME, or a key such as storePathRootDir"
    } else if property.starts_with("rocketmq.broker.diskSpace") {
        "it has no effect: set the key of that name without rocketmq.broker, in percent"
    } else {
        "options for Java have no effect: -p lists the keys that this program reads"
    }
}

/// The error for a configuration file in JSON. Parsed as properties, it would silently set nothing.
fn json_file_error(origin: Origin) -> ConfigError {
    ConfigError::Values(vec![Problem {
        origin,
        key: "format".to_owned(),
        value: "JSON".to_owned(),
        expected: "lines of key=value. A proxy takes rmq-proxy.json with -pc".to_owned(),
    }])
}

/// The environment variable of a key: `MINIMQ_` and the key in upper case, with `_` for every character that is
/// neither letter nor digit.
#[must_use]
pub fn environment_name(key: &str) -> String {
    let upper = key.chars().map(|c| {
        if c.is_ascii_alphanumeric() {
            c.to_ascii_uppercase()
        } else {
            '_'
        }
    });
    ENV_PREFIX.chars().chain(upper).collect()
}
