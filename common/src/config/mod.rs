//! Configuration. Each key is declared once with `config!`: its name, type, default, description and flags. From the
//! declaration, the macro generates the struct, the parser, the listing of all keys (option `-p`) and the rules for
//! changes at run time.
//!
//! In order of increasing precedence, values come from the declared default, the properties file of `-c`, the
//! environment, and the command line (`--set key=value`, or an option that sets a key). A key's environment variable is
//! `MINIMQ_` and the key in upper case, with `_` for punctuation, as in `MINIMQ_LISTENPORT` and
//! `MINIMQ_TLS_SERVER_MODE`.
//!
//! An unknown key in the file or on the command line causes a warning, but is kept and appears in listings. Unknown
//! environment variables are ignored silently, because different servers on one machine share the environment. A key
//! that requests durability or security but would have no effect is an error (modules `safety` and `security`). `~` and
//! variables in paths are expanded (`paths`).
//!
//! ```
//! use minimq_common::config::{Config, Invalid, Sources};
//!
//! minimq_common::config! {
//!     /// Keys of an example role.
//!     pub struct ExampleConfig {
//!         /// Port that clients connect to.
//!         listen_port: u16 = 9876, "listenPort", important, range(1..=65535);
//!         /// Folder of all files.
//!         root: std::path::PathBuf = "/var/lib/minimq".into(), "storePathRootDir", important;
//!         /// Folder of the log; below the root unless set.
//!         log: std::path::PathBuf = Default::default(), "storePathCommitLog", derived(|c| c.root.join("commitlog"));
//!         /// Whether topics appear by themselves.
//!         auto_create: bool = true, "autoCreateTopicEnable", mutable, important;
//!         /// Selector threads.
//!         selectors: i32 = 3, "serverSelectorThreads", ignored("tokio shares its threads among all sockets");
//!     }
//!     with {
//!         /// Where log lines go.
//!         logging: minimq_common::logging::LogConfig,
//!     }
//! }
//!
//! let mut sources = Sources::default();
//! sources.set("listenPort=10911")?;
//! let config: Config<ExampleConfig> = Config::load(&sources)?;
//! for warning in config.warnings() {
//!     eprintln!("{warning}");
//! }
//! assert_eq!(config.get().listen_port, 10911);
//! assert_eq!(config.get().log.to_str(), Some("/var/lib/minimq/commitlog"));
//! config.update_text(b"autoCreateTopicEnable=FALSE")?;
//! assert!(!config.get().auto_create);
//! assert!(config.update_text(b"listenPort=1").is_err());
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod adapted;
mod error;
pub(crate) mod live;
mod macros;
mod paths;
mod safety;
pub(crate) mod security;
pub(crate) mod sources;
mod value;

#[cfg(test)]
mod tests;

pub use error::{ConfigError, Invalid, Origin, Problem, UpdateError, Warning};
pub use live::{Change, Config, Finish, Snapshot, Update, Version};
pub use security::looks_secret;
pub use sources::{RawSetting, Sources, environment_name};
pub use value::{ByteSize, Reading, Value, check_range};

/// The declaration of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Key {
    /// The key as RocketMQ spells it.
    pub name: &'static str,
    /// Other names that are accepted on input. Output always uses `name`.
    pub aliases: &'static [&'static str],
    /// Its description, from the declaration's comment.
    pub doc: &'static str,
    /// A description of the accepted values for error messages, such as "a number".
    pub expected: &'static str,
    /// Whether it can be changed at run time. A change takes effect at once.
    pub mutable: bool,
    /// Whether `-m` (`--printImportantConfig`) lists the key.
    pub important: bool,
    /// Whether its value is hidden.
    pub secret: bool,
    /// Why the key has no effect, if it is a RocketMQ key that mini-MQ ignores.
    pub ignored: Option<&'static str>,
}

impl Key {
    #[must_use]
    pub const fn declare(name: &'static str, expected: &'static str, doc: &'static str) -> Self {
        Self {
            name,
            aliases: &[],
            doc,
            expected,
            mutable: false,
            important: false,
            secret: false,
            ignored: None,
        }
    }

    /// Whether `name` is the key's name or one of its aliases.
    #[must_use]
    pub fn is(&self, name: &str) -> bool {
        self.name == name || self.aliases.contains(&name)
    }
}

/// A configuration struct. Made by `config!`, not by hand.
pub trait Section: Default + Clone + Send + Sync + 'static {
    /// Visits every key in the order of declaration, including those of nested sections.
    fn keys(visit: &mut dyn FnMut(&'static Key));

    /// Sets the key `name` (not an alias) in every section that declares it. Returns false if no section does.
    ///
    /// # Errors
    /// A description of the expected value, as in "a number from 1 to 65535".
    fn set(&mut self, name: &str, text: &str, reading: Reading) -> Result<bool, String>;

    /// Visits every key with its value, `None` if it is not set.
    fn show(&self, visit: &mut dyn FnMut(&'static Key, Option<String>));

    /// Computes the defaults that depend on other keys. A key keeps its value if `given` says that the user has set it.
    fn derive(&mut self, given: &dyn Fn(&str) -> bool);

    /// The value of a key as text. `None` if the key is unknown or not set.
    fn value_of(&self, name: &str) -> Option<String> {
        let mut found = None;
        self.show(&mut |key, value| {
            if key.name == name {
                found = value;
            }
        });
        found
    }
}

/// The declaration of a key, by its name or an alias.
#[must_use]
pub fn find_key<T: Section>(name: &str) -> Option<&'static Key> {
    let mut found = None;
    T::keys(&mut |key| {
        if found.is_none() && key.is(name) {
            found = Some(key);
        }
    });
    found
}

/// Lists the mistakes in a declaration that the compiler cannot find: one name for two keys, two keys with the same
/// environment variable, or a key without description. Every server calls this in a unit test.
#[must_use]
pub fn faults<T: Section>() -> Vec<String> {
    let mut faults = Vec::new();
    let mut names = std::collections::HashMap::new();
    let mut variables = std::collections::HashMap::new();
    T::keys(&mut |key| {
        if key.doc.trim().is_empty() {
            faults.push(format!("{} has no description", key.name));
        }
        for name in std::iter::once(key.name).chain(key.aliases.iter().copied()) {
            if let Some(other) = names.insert(name, key.name)
                && other != key.name
            {
                faults.push(format!("{name} means both {other} and {}", key.name));
            }
        }
        if let Some(other) = variables.insert(environment_name(key.name), key.name)
            && other != key.name
        {
            faults.push(format!(
                "{other} and {} share an environment variable",
                key.name
            ));
        }
    });
    faults
}
