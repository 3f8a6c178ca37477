//! The sources of configuration at start, and their order.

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
    words: Vec<String>,
}

impl Sources {
    /// The file of `-c`.
    #[must_use]
    pub fn with_file(mut self, path: Option<PathBuf>) -> Self {
        self.file = path;
        self
    }

    /// Adds keys with their values and origins. They override the file, and the environment overrides them.
    #[must_use]
    #[doc(hidden)]
    pub fn with_values(mut self, values: Vec<(String, String, Origin)>) -> Self {
        self.values.extend(values);
        self
    }

    /// Adds the environment of this process.
    #[must_use]
    pub fn with_environment(self) -> Self {
        // No key has a name that is not Unicode.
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
            .filter(|(name, _)| name.starts_with(PREFIX) || JAVA_OPTIONS.contains(&name.as_str()))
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

    /// Sets a key for an option, as `-n` sets `namesrvAddr`.
    pub fn set_key(&mut self, key: &str, value: &str) {
        self.command_line.push((key.to_owned(), value.to_owned()));
    }

    /// Adds words that belong to no option. They only cause a warning.
    #[must_use]
    #[doc(hidden)]
    pub fn with_surplus_words(mut self, words: &[String]) -> Self {
        self.words = words.to_vec();
        self
    }

    /// The file of `-c`, if there is one.
    #[must_use]
    pub fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// Words and variables that ask for security and set no key. `value_of` returns the value that counts for a key.
    pub(super) fn unread_security<T: Section>(
        &self,
        value_of: &dyn Fn(&str) -> Option<String>,
    ) -> Vec<Problem> {
        let problem = |origin, key: &str, value: &str, expected| Problem {
            origin,
            key: key.to_owned(),
            value: security::without_secret(key, value),
            expected,
        };
        let known = variables_of::<T>();
        let mut problems = Vec::new();
        let mut pairs = Vec::new();
        for word in &self.words {
            pairs.extend(security::pairs_in(word).map(|pair| (Origin::CommandLine, pair)));
        }
        for (name, value) in &self.environment {
            let origin = || Origin::Environment(name.clone());
            if JAVA_OPTIONS.contains(&name.as_str()) {
                let of_tls = security::pairs_in(value).filter(|(key, _)| key.starts_with("tls."));
                pairs.extend(of_tls.map(|pair| (origin(), pair)));
            } else if !known.contains(name)
                && SWITCHED_ON
                    .iter()
                    .any(|on| on.eq_ignore_ascii_case(value.trim()))
                && let Some(expected) = security::refusal(name, value)
            {
                problems.push(problem(origin(), name, value, expected.to_owned()));
            }
        }
        for (origin, (key, value)) in pairs {
            if value_of(key).is_none_or(|set| set.trim() != value) {
                problems.push(problem(
                    origin,
                    key,
                    value,
                    "it after --set, or in the file of -c: here it has no effect".to_owned(),
                ));
            }
        }
        problems
    }

    /// Names the variables that come close to a key. The rule is stricter than for keys in files, because a variable may be meant
    /// for another role or program.
    fn misspelt_variables<T: Section>(&self) -> Vec<Warning> {
        let letters = |name: &str| name.trim_start_matches(PREFIX).replace('_', "");
        let known = LazyCell::new(variables_of::<T>);
        let is_misspelt = |name: &&String| {
            name.starts_with(PREFIX)
                && !known.contains(name)
                && !CLIENT_VARIABLES.contains(&name.as_str())
                && known
                    .iter()
                    .any(|known| strsim::osa_distance(&letters(name), &letters(known)) <= 1)
        };
        let names = self.environment.iter().map(|(name, _)| name);
        let warning = |name: &String| Warning::Literal {
            origin: Origin::Environment(name.clone()),
            key: name.trim_start_matches(PREFIX).to_owned(),
            reason: "it has no effect, because no key is spelt so: write the key in upper case, without _ between its words",
        };
        names.filter(is_misspelt).map(warning).collect()
    }

    /// Names each `-D` option for Java. Obeying `user.home` would move the store of a server that has run without it.
    fn unread_java_properties(&self) -> Vec<Warning> {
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

    /// All values that were set. Later ones override earlier ones.
    pub(super) fn given<T: Section>(
        &self,
        warnings: &mut Vec<Warning>,
    ) -> Result<Vec<Given>, ConfigError> {
        let mut given = Vec::new();
        warnings.extend(self.words.iter().cloned().map(Warning::Word));
        warnings.extend(self.unread_java_properties());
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
                    return Err(json_file(origin));
                }
                if !seen.insert(entry.key.to_owned()) {
                    warnings.push(Warning::Repeated {
                        origin: origin.clone(),
                        key: entry.key.into(),
                    });
                }
                given.push(Given {
                    key: entry.key.into(),
                    value: entry.value.into(),
                    origin,
                });
            }
        }
        given.extend(
            self.values
                .iter()
                .cloned()
                .map(|(key, value, origin)| Given { key, value, origin }),
        );
        T::keys(&mut |key: &'static Key| {
            for name in key.aliases.iter().chain(std::iter::once(&key.name)) {
                let variable = environment_name(name);
                if let Some((_, value)) =
                    self.environment.iter().find(|(name, _)| *name == variable)
                {
                    let origin = Origin::Environment(variable);
                    given.push(Given {
                        key: key.name.into(),
                        value: value.clone(),
                        origin,
                    });
                }
            }
        });
        given.extend(self.command_line.iter().map(|(key, value)| Given {
            key: key.clone(),
            value: value.clone(),
            origin: Origin::CommandLine,
        }));
        Ok(given)
    }
}

/// One given value.
#[derive(Clone)]
pub struct Given {
    /// The key, as its source spells it.
    pub key: String,
    /// The value, not yet parsed.
    pub value: String,
    /// Where it was set.
    pub origin: Origin,
}

const PREFIX: &str = "MINIMQ_";
/// RocketMQ's scripts take the `tls.` keys from these variables.
const JAVA_OPTIONS: [&str; 2] = ["JAVA_OPT", "JAVA_OPT_EXT"];
/// Only a variable with such a value is taken for a setting. Others belong to another program, or come from Kubernetes, which
/// sets `MINIMQ_SERVICE_PORT_TLS` for a service `minimq`.
const SWITCHED_ON: [&str; 6] = ["true", "yes", "on", "1", "enforcing", "require"];
/// These resemble keys, but are read by `mqadmin`.
const CLIENT_VARIABLES: [&str; 2] = ["MINIMQ_ACCESS_KEY", "MINIMQ_SECRET_KEY"];

fn variables_of<T: Section>() -> Vec<String> {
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

/// Read as properties, such a file would set nothing of what it asks for.
fn json_file(origin: Origin) -> ConfigError {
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
    PREFIX.chars().chain(upper).collect()
}
