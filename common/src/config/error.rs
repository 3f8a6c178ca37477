//! Errors and warnings from loading or updating a server's configuration. Each says where the value was set and what is
//! expected.

use std::path::PathBuf;
use std::{fmt, io};

use minimq_protocol::code::response;
use minimq_protocol::refusal::RefusalKind;

use crate::atomic_file::AtomicFileError;
use crate::properties_file::PropertiesError;

/// Where a value came from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// The default in the declaration.
    Default,
    /// A properties file and the line, counted from 1.
    File(PathBuf, usize),
    /// An environment variable.
    Environment(String),
    /// `--set`, or an option that sets a key.
    CommandLine,
    /// A change at run time.
    RunTime,
}

impl fmt::Display for Origin {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => out.write_str("default"),
            Self::File(path, line) => write!(out, "{}:{line}", path.display()),
            Self::Environment(name) => write!(out, "environment {name}"),
            Self::CommandLine => out.write_str("command line"),
            Self::RunTime => out.write_str("change at run time"),
        }
    }
}

/// A value that a key does not accept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// Where the value came from.
    pub origin: Origin,
    /// The key.
    pub key: String,
    /// The value. Hidden for secret keys.
    pub value: String,
    /// A description of the accepted values.
    pub expected: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            origin,
            key,
            value,
            expected,
        } = self;
        write!(out, "{origin}: {key}={value} is wrong: expected {expected}")
    }
}

/// Values that contradict each other, found by a server's own validation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {expected}")]
pub struct Invalid {
    /// The key to change.
    pub key: &'static str,
    /// The value that the key should have, and why.
    pub expected: String,
}

impl Invalid {
    /// `expected` completes the sentence "KEY is wrong: expected …".
    pub fn new(key: &'static str, expected: impl Into<String>) -> Self {
        Self {
            key,
            expected: expected.into(),
        }
    }
}

/// Why a server could not read its configuration at startup.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The configuration file (option `-c`) could not be read.
    #[error("cannot read the configuration file {}: {source}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The configuration file is not a properties file.
    #[error("configuration file {}: {source}", path.display())]
    NotProperties {
        /// The file.
        path: PathBuf,
        /// Line and reason.
        source: PropertiesError,
    },
    /// An argument of `--set` without `=`.
    #[error("`--set {0}` is wrong: expected key=value")]
    NotAPair(String),
    /// All the wrong values.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
    Values(Vec<Problem>),
}

/// Something that does not prevent a start but that the user should know.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Warning {
    /// The key is unknown. It is kept, and appears in listings.
    Unknown {
        /// Where the key was set.
        origin: Origin,
        /// The name.
        key: String,
        /// The known key with the most similar name.
        similar: Option<&'static str>,
    },
    /// A RocketMQ key that has no effect in mini-MQ.
    Ignored {
        /// Where the key was set.
        origin: Origin,
        /// The key.
        key: &'static str,
        /// Why the key has no effect.
        reason: &'static str,
    },
    /// The setting may not do what was intended. For example, quotes around a value are taken literally.
    Literal {
        /// Where the key was set.
        origin: Origin,
        /// The key.
        key: String,
        /// How the value is interpreted, and how to fix it.
        reason: &'static str,
    },
    /// A command-line argument that belongs to no option. RocketMQ ignores such arguments too.
    Word(String),
    /// A file sets a key more than once. The last value wins.
    Repeated {
        /// Where the last value was set.
        origin: Origin,
        /// The key.
        key: String,
    },
}

impl fmt::Display for Warning {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown {
                origin,
                key,
                similar,
            } => {
                write!(out, "{origin}: there is no key {key}; it has no effect")?;
                similar.map_or(Ok(()), |similar| write!(out, " (did you mean {similar}?)"))
            }
            Self::Ignored {
                origin,
                key,
                reason,
            } => write!(out, "{origin}: {key} has no effect here: {reason}"),
            Self::Literal {
                origin,
                key,
                reason,
            } => write!(out, "{origin}: {key}: {reason}"),
            Self::Word(word) => {
                write!(out, "{}: {word} has no effect", Origin::CommandLine)?;
                if word.contains('=') {
                    write!(out, "; --set {word} sets the key")?;
                }
                Ok(())
            }
            Self::Repeated { origin, key } => write!(
                out,
                "{origin}: {key} is set more than once; this one counts"
            ),
        }
    }
}

/// Why a change at run time was refused. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum UpdateError {
    /// The text is not a properties text.
    #[error("{0}")]
    NotProperties(#[from] PropertiesError),
    /// The key is unknown.
    #[error("there is no key {0}")]
    Unknown(String),
    /// The key cannot be changed while the server runs.
    #[error(
        "{key} cannot be changed at run time{}",
        reason.map(|r| format!(": it has no effect here, {r}")).unwrap_or_default()
    )]
    NotMutable {
        /// The key.
        key: &'static str,
        /// Why the key has no effect, if mini-MQ ignores it.
        reason: Option<&'static str>,
    },
    /// The key does not accept this value.
    #[error("{0}")]
    Value(Problem),
    /// The change could not be stored.
    #[error("the change could not be stored: {0}")]
    NotStored(#[from] AtomicFileError),
    /// The file in which changes are stored is not a properties file.
    #[error("the change could not be stored: {}: {source}", path.display())]
    StoreNotProperties {
        /// The file.
        path: PathBuf,
        /// Line and reason.
        source: PropertiesError,
    },
}

impl UpdateError {
    /// The result code, as in RocketMQ.
    pub fn code(&self) -> i32 {
        match self {
            Self::NotMutable { .. } => response::NO_PERMISSION,
            _ => response::SYSTEM_ERROR,
        }
    }

    pub fn refusal_kind(&self) -> Option<RefusalKind> {
        match self {
            Self::Unknown(_) => Some(RefusalKind::UnknownKey),
            Self::NotMutable { reason: None, .. } => Some(RefusalKind::FixedKey),
            _ => None,
        }
    }
}
