//! Stores each saved context as a JSON file in the user's configuration folder. Only that user can read the file.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use minimq_common::user_text;
use serde::{Deserialize, Serialize};

use crate::failure::{Failure, cannot};
use crate::process;

/// The file with the name of the context in use.
const CURRENT: &str = "current";
const SUFFIX: &str = ".json";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SavedContext {
    #[serde(skip)]
    pub name: String,
    pub name_servers: String,
    pub account: Option<Account>,
    /// The `tls.*` settings. Empty for unencrypted connections.
    #[serde(default)]
    pub tls: BTreeMap<String, String>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Account {
    pub access_key: String,
    pub secret_key: String,
    pub security_token: Option<String>,
}

pub struct ContextFolder(PathBuf);

impl ContextFolder {
    pub fn of_user() -> Result<Self, Failure> {
        let path_from_env = |name| {
            Some(PathBuf::from(process::variable_os(name)?)).filter(|path| path.is_absolute())
        };
        let config = path_from_env("XDG_CONFIG_HOME")
            .or_else(|| Some(path_from_env("HOME")?.join(".config")));
        config
            .map(|config| Self(config.join("minimq/contexts")))
            .ok_or_else(|| {
                Failure::Usage(
                    "there is no folder for contexts: set HOME or XDG_CONFIG_HOME".to_owned(),
                )
            })
    }

    pub fn path_of(&self, name: &str) -> Result<PathBuf, Failure> {
        if name.is_empty()
            || !name
                .chars()
                .all(|c| c.is_alphanumeric() || "-_.".contains(c))
        {
            return Err(Failure::Usage(format!(
                "{name:?} cannot be the name of a context: use letters, digits, dots, - and _"
            )));
        }
        Ok(self.0.join(format!("{name}{SUFFIX}")))
    }

    pub fn existing_path(&self, name: &str) -> Result<PathBuf, Failure> {
        let path = self.path_of(name)?;
        if !path.try_exists().map_err(cannot("read", path.display()))? {
            return Err(Failure::NotFound(format!(
                "there is no context {name}; `mqadmin context list` shows the contexts"
            )));
        }
        Ok(path)
    }

    pub fn names(&self) -> Result<Vec<String>, Failure> {
        let entries = match fs::read_dir(&self.0) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(cannot("read", self.0.display()))?,
        };
        let name_of = |entry: fs::DirEntry| {
            Some(entry.file_name().to_str()?.strip_suffix(SUFFIX)?.to_owned())
        };
        let mut names = Vec::from_iter(entries.flatten().filter_map(name_of));
        names.sort();
        Ok(names)
    }

    pub fn read(&self, name: &str) -> Result<SavedContext, Failure> {
        let path = self.existing_path(name)?;
        let bytes = fs::read(&path).map_err(cannot("read", path.display()))?;
        // Report only the line number: the parser's own message may quote the secret.
        let saved = serde_json::from_slice(&user_text::decode(&bytes)).map_err(|error| {
            Failure::Refused(format!(
                "{} is invalid at line {}: correct it, or run `mqadmin context delete {name}`",
                path.display(),
                error.line()
            ))
        })?;
        Ok(SavedContext {
            name: name.to_owned(),
            ..saved
        })
    }

    pub fn save(&self, saved: &SavedContext) -> Result<(), Failure> {
        let path = self.path_of(&saved.name)?;
        let json = serde_json::to_string_pretty(saved).map_err(io::Error::from);
        json.and_then(|json| self.write(&path, &json))
            .map_err(cannot("write", path.display()))
    }

    pub fn delete(&self, name: &str) -> Result<(), Failure> {
        let path = self.existing_path(name)?;
        if self.current()?.as_deref() == Some(name) {
            self.set_current(None)?;
        }
        fs::remove_file(&path).map_err(cannot("delete", path.display()))
    }

    pub fn current(&self) -> Result<Option<String>, Failure> {
        let path = self.0.join(CURRENT);
        // `exists` treats a permission error as "no file". That is intended: a service account often has a HOME that it
        // cannot enter.
        if !path.exists() {
            return Ok(None);
        }
        let name = fs::read_to_string(&path).map_err(cannot("read", path.display()))?;
        Ok(Some(name.trim().to_owned()).filter(|name| !name.is_empty()))
    }

    pub fn set_current(&self, name: Option<&str>) -> Result<(), Failure> {
        let path = self.0.join(CURRENT);
        self.write(&path, name.unwrap_or_default())
            .map_err(cannot("write", path.display()))
    }

    /// Replaces a file atomically. Unlike the shared `atomic_file` helper, this leaves no backup file, in which a
    /// replaced secret would survive.
    fn write(&self, path: &Path, text: &str) -> io::Result<()> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.0)?;
        let temp_path = self.0.join(format!("{}.tmp", std::process::id()));
        let mut file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&temp_path)?;
        writeln!(file, "{text}")
            .and_then(|()| file.sync_all())
            .and_then(|()| fs::rename(&temp_path, path))
            .inspect_err(|_| _ = fs::remove_file(&temp_path))
    }
}
