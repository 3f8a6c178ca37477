//! The set of ACL files: `plain_acl.yml`, and an optional folder with more. Reads the files, polls them for changes,
//! and edits them for admin requests.

use std::collections::HashMap;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::file::{AccountUpdate, DataVersion, EditableAclFile, RawAclFile};
use super::rules::{Rules, check_length, check_permission_item, check_secret};
use super::{AddressList, Permission};
use crate::atomic_file::{AtomicFileError, write_private_with_backup};
use crate::clock::Clock;
use crate::user_text;

/// How deep folders may be nested below the folder of ACL files.
const MAX_DEPTH: usize = 8;

/// Why files could not be read or changed.
#[derive(Debug, thiserror::Error)]
pub enum AclFileError {
    /// A file or folder could not be read.
    #[error("cannot read {}: {source}", path.display())]
    Unreadable {
        /// File or folder.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// A file could not be written.
    #[error(transparent)]
    NotWritten(#[from] AtomicFileError),
    /// A file is not YAML of the expected form, or has an invalid account.
    #[error("{0}")]
    Wrong(String),
    /// A requested change is invalid, or would make the rules invalid.
    #[error("{0}")]
    Refused(String),
    /// There is no such account.
    #[error("there is no account `{0}`")]
    NoAccount(String),
    /// The path is not one of the ACL files in use.
    #[error("{} is not an access-control file in force", .0.display())]
    NoFile(PathBuf),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileVersion {
    pub path: PathBuf,
    /// The file's data version. If no admin request has changed the file, the timestamp is when it was read, and the
    /// counter is 0.
    pub version: DataVersion,
}

/// Result of a check for changed files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Poll {
    Unchanged,
    /// New rules are in force.
    Reloaded,
    /// A file has changed but cannot be used. Its old rules stay in force.
    Kept,
}

pub(super) struct AccountFiles {
    default_file: PathBuf,
    folder: Option<PathBuf>,
    loaded: Vec<LoadedFile>,
    /// Each file's stamp at the time of its last logged error, so that an error is logged only once.
    logged_errors: HashMap<PathBuf, Option<FileStamp>>,
    last_error: Option<String>,
    clock: Clock,
}

#[derive(Clone)]
struct LoadedFile {
    path: PathBuf,
    stamp: Option<FileStamp>,
    content: Vec<u8>,
    parsed: RawAclFile,
    read_at_ms: i64,
}

/// File metadata that differs after every change of the file. Includes the ctime, because a copy may preserve an old
/// mtime.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FileStamp {
    inode: u64,
    size: u64,
    /// This and `ctime` are `(seconds, nanoseconds)`.
    mtime: (i64, i64),
    ctime: (i64, i64),
}

impl FileStamp {
    pub(super) fn of(path: &Path) -> io::Result<Self> {
        let meta = fs::metadata(path)?;
        Ok(Self {
            inode: meta.ino(),
            size: meta.size(),
            mtime: (meta.mtime(), meta.mtime_nsec()),
            ctime: (meta.ctime(), meta.ctime_nsec()),
        })
    }

    /// The stamp of a file into which this server has just written `content`. Returns `None` if somebody else has
    /// changed the file meanwhile, so that the next poll reads that change.
    pub(super) fn of_written(path: &Path, content: &[u8]) -> Option<Self> {
        let stamp = Self::of(path).ok()?;
        (fs::read(path).ok()? == content).then_some(stamp)
    }
}

impl AccountFiles {
    pub(super) fn create(default_file: &Path) -> Result<(), AclFileError> {
        if !default_file.exists() {
            tracing::warn!(
                "creating {} without accounts: only white-listed addresses pass",
                default_file.display()
            );
            write_private_with_backup(default_file, b"")?;
        }
        Ok(())
    }

    /// A missing default file counts as empty.
    pub(super) fn open(
        default_file: PathBuf,
        folder: Option<PathBuf>,
        clock: Clock,
    ) -> Result<(Self, Rules), AclFileError> {
        let mut files = Self {
            default_file,
            folder,
            loaded: Vec::new(),
            logged_errors: HashMap::new(),
            last_error: None,
            clock,
        };
        for path in files.paths()? {
            if path == files.default_file && !path.exists() {
                continue;
            }
            let loaded = files.read(&path)?;
            if loaded.parsed == RawAclFile::default() {
                tracing::warn!("{} is empty", path.display());
            }
            files.loaded.push(loaded);
        }
        let rules = files
            .compile_rules(&files.loaded)
            .map_err(AclFileError::Wrong)?;
        Ok((files, rules))
    }

    /// Rereads the files that have changed. If new rules are returned, the caller must activate them.
    pub(super) fn poll(&mut self) -> (Poll, Option<Rules>) {
        let paths = match self.paths() {
            Ok(paths) => paths,
            Err(error) => {
                let folder = self.folder.clone().unwrap_or_default();
                self.record_error(&folder, None, error.to_string());
                return (Poll::Kept, None);
            }
        };
        self.last_error = None;
        // A file that cannot be used keeps its last valid content.
        let mut updated_files = Vec::with_capacity(paths.len());
        let mut has_unusable_file = false;
        for path in paths {
            let old = self
                .loaded
                .iter()
                .find(|loaded| loaded.path == path)
                .cloned();
            let stamp = FileStamp::of(&path).ok();
            if let Some(old) = &old
                && stamp.is_some()
                && old.stamp == stamp
            {
                updated_files.push(old.clone());
                continue;
            }
            match self.read_and_validate(&path, old.as_ref()) {
                Ok(new) => {
                    self.logged_errors.remove(&path);
                    updated_files.push(new);
                }
                Err(error) => {
                    has_unusable_file = true;
                    self.record_error(&path, stamp, error);
                    updated_files.extend(old);
                }
            }
        }
        let path_and_content = |loaded: &LoadedFile| (loaded.path.clone(), loaded.content.clone());
        let changed = updated_files
            .iter()
            .map(path_and_content)
            .ne(self.loaded.iter().map(path_and_content));
        // Keep `updated_files` even if no content has changed, because their stamps are current.
        self.loaded = updated_files;
        if !changed {
            return (
                if has_unusable_file {
                    Poll::Kept
                } else {
                    Poll::Unchanged
                },
                None,
            );
        }
        match self.compile_rules(&self.loaded) {
            Ok(rules) => {
                tracing::info!(
                    accounts = rules.accounts.len(),
                    "access control: new rules are in force"
                );
                (
                    if has_unusable_file {
                        Poll::Kept
                    } else {
                        Poll::Reloaded
                    },
                    Some(rules),
                )
            }
            // Not expected: each file was validated by itself, and valid files cannot conflict.
            Err(error) => {
                let path = self.default_file.clone();
                self.record_error(&path, None, error);
                (Poll::Kept, None)
            }
        }
    }

    pub(super) fn last_error(&self) -> Option<&str> {
        self.last_error.as_deref()
    }

    /// Applies `update` to the first file that has the account. A new account goes to the default file.
    pub(super) fn update_account(&mut self, update: &AccountUpdate) -> Result<Rules, AclFileError> {
        let refused = AclFileError::Refused;
        check_length("accessKey", &update.access_key).map_err(refused)?;
        if let Some(secret) = &update.secret_key {
            check_secret(&secret.0).map_err(refused)?;
        }
        AddressList::parse(update.white_remote_address.as_deref().unwrap_or_default())
            .map_err(|error| refused(format!("whiteRemoteAddress: {error}")))?;
        for (field, value) in [
            ("defaultTopicPerm", &update.default_topic_perm),
            ("defaultGroupPerm", &update.default_group_perm),
        ] {
            match value.as_deref() {
                None | Some("") => {}
                Some(text) if Permission::parse(text).is_some() => {}
                Some(text) => {
                    return Err(refused(format!(
                        "{field}={text} is wrong: expected DENY, PUB, SUB or PUB|SUB"
                    )));
                }
            }
        }
        for (field, items) in [
            ("topicPerms", &update.topic_perms),
            ("groupPerms", &update.group_perms),
        ] {
            for item in items.iter().flatten() {
                check_permission_item(item)
                    .map_err(|error| refused(format!("{field}: {error}")))?;
            }
        }
        let index = self.files_with_account(&update.access_key).next();
        if index.is_none() && update.secret_key.is_none() {
            return Err(refused("a new account needs a secretKey".into()));
        }
        let index = index.or_else(|| self.index_of(&self.default_file));
        self.edit_file(index, |document| document.put_account(update))
    }

    /// Removes the account from every file. The first file is edited last, because its entry overrides those in later
    /// files. Otherwise an overridden entry would be active for a moment.
    pub(super) fn delete_account(&mut self, access_key: &str) -> Result<Rules, AclFileError> {
        let mut indexes: Vec<usize> = self.files_with_account(access_key).collect();
        let first = (!indexes.is_empty()).then(|| indexes.remove(0));
        let first = first.ok_or_else(|| AclFileError::NoAccount(access_key.to_owned()))?;
        for index in indexes.into_iter().rev() {
            self.edit_file(Some(index), |document| document.remove_account(access_key))?;
        }
        self.edit_file(Some(first), |document| document.remove_account(access_key))
    }

    pub(super) fn update_white_list(
        &mut self,
        addresses: &[String],
        file: Option<&str>,
    ) -> Result<Rules, AclFileError> {
        for address in addresses {
            AddressList::parse(address)
                .map_err(|error| AclFileError::Refused(error.to_string()))?;
        }
        let path = match file.map(str::trim) {
            None | Some("") => self.default_file.clone(),
            Some(path) => PathBuf::from(path),
        };
        let index = self.index_of(&path).ok_or(AclFileError::NoFile(path))?;
        self.edit_file(Some(index), |document| document.set_white_list(addresses))
    }

    pub(super) fn versions(&self) -> Vec<FileVersion> {
        let initial_version = |loaded: &LoadedFile| DataVersion {
            timestamp: loaded.read_at_ms,
            counter: 0,
        };
        self.loaded
            .iter()
            .map(|loaded| FileVersion {
                path: loaded.path.clone(),
                version: loaded
                    .parsed
                    .data_version()
                    .unwrap_or_else(|| initial_version(loaded)),
            })
            .collect()
    }

    /// `index` is a position in `loaded`, or `None` if the default file is wanted but missing. Writes nothing if the
    /// result would be invalid.
    fn edit_file(
        &mut self,
        index: Option<usize>,
        edit: impl FnOnce(&mut EditableAclFile),
    ) -> Result<Rules, AclFileError> {
        let missing = || AclFileError::NoFile(self.default_file.clone());
        let mut updated_files = self.loaded.clone();
        let loaded = index
            .and_then(|index| updated_files.get_mut(index))
            .ok_or_else(missing)?;
        let mut document =
            EditableAclFile::parse(&loaded.content).map_err(AclFileError::Refused)?;
        edit(&mut document);
        loaded.content = document
            .into_bytes(self.clock.now_ms())
            .map_err(AclFileError::Refused)?;
        loaded.parsed = RawAclFile::parse(&loaded.content)
            .map_err(AclFileError::Refused)?
            .unwrap_or_default();
        let (path, content) = (loaded.path.clone(), loaded.content.clone());
        let rules = self
            .compile_rules(&updated_files)
            .map_err(AclFileError::Refused)?;
        write_private_with_backup(&path, &content)?;
        if let Some(loaded) = updated_files.iter_mut().find(|loaded| loaded.path == path) {
            loaded.stamp = FileStamp::of_written(&path, &content);
        }
        self.loaded = updated_files;
        Ok(rules)
    }

    /// The default file, then the files in the folder, sorted by name.
    fn paths(&self) -> Result<Vec<PathBuf>, AclFileError> {
        let mut paths = Vec::new();
        if let Some(folder) = &self.folder
            && folder.is_dir()
        {
            collect_yaml_files(folder, MAX_DEPTH, &mut paths)?;
        }
        paths.sort();
        paths.retain(|path| *path != self.default_file);
        paths.insert(0, self.default_file.clone());
        Ok(paths)
    }

    fn read(&self, path: &Path) -> Result<LoadedFile, AclFileError> {
        let unreadable = |source| AclFileError::Unreadable {
            path: path.into(),
            source,
        };
        let stamp = FileStamp::of(path).map_err(unreadable)?;
        let wrong = |error: String| AclFileError::Wrong(format!("{}: {error}", path.display()));
        let bytes = fs::read(path).map_err(unreadable)?;
        let content = user_text::read(&bytes).map_err(|error| wrong(error.to_string()))?;
        let content = content.into_bytes();
        let parsed = RawAclFile::parse(&content)
            .map_err(wrong)?
            .unwrap_or_default();
        Ok(LoadedFile {
            path: path.into(),
            stamp: Some(stamp),
            content,
            parsed,
            read_at_ms: self.clock.now_ms(),
        })
    }

    /// Also refuses a file that is still being written.
    fn read_and_validate(
        &self,
        path: &Path,
        old: Option<&LoadedFile>,
    ) -> Result<LoadedFile, String> {
        let new = self.read(path).map_err(|error| error.to_string())?;
        if FileStamp::of(path).ok() != new.stamp {
            return Err(format!("{} is being written right now", path.display()));
        }
        // A file that is being rewritten in place is empty for a moment. Applying that state would drop all its
        // accounts.
        let had_content = old.is_some_and(|old| old.parsed != RawAclFile::default());
        if had_content && new.parsed == RawAclFile::default() {
            return Err(format!("{} became empty", path.display()));
        }
        let ignore_warning = |_: String| {};
        Rules::compile([(path, &new.parsed)], ignore_warning)?;
        Ok(new)
    }

    fn compile_rules<'a>(
        &self,
        files: impl IntoIterator<Item = &'a LoadedFile>,
    ) -> Result<Rules, String> {
        let files = files
            .into_iter()
            .map(|loaded| (loaded.path.as_path(), &loaded.parsed));
        Rules::compile(files, |warning| tracing::warn!("access control: {warning}"))
    }

    fn record_error(&mut self, path: &Path, stamp: Option<FileStamp>, error: String) {
        if self.logged_errors.get(path) != Some(&stamp) {
            tracing::error!("access control: the rules of before stay in force: {error}");
            self.logged_errors.insert(path.into(), stamp);
        }
        self.last_error = Some(error);
    }

    fn files_with_account<'a>(&'a self, access_key: &'a str) -> impl Iterator<Item = usize> + 'a {
        let has_account = move |loaded: &LoadedFile| {
            loaded
                .parsed
                .accounts()
                .iter()
                .any(|account| account.access_key.as_deref() == Some(access_key))
        };
        (0..self.loaded.len()).filter(move |&index| self.loaded.get(index).is_some_and(has_account))
    }

    fn index_of(&self, path: &Path) -> Option<usize> {
        let canonical = fs::canonicalize(path).ok()?;
        self.loaded
            .iter()
            .position(|loaded| fs::canonicalize(&loaded.path).is_ok_and(|known| known == canonical))
    }
}

fn collect_yaml_files(
    folder: &Path,
    remaining_depth: usize,
    paths: &mut Vec<PathBuf>,
) -> Result<(), AclFileError> {
    let unreadable = |source| AclFileError::Unreadable {
        path: folder.into(),
        source,
    };
    for entry in fs::read_dir(folder).map_err(unreadable)? {
        let path = entry.map_err(unreadable)?.path();
        if path.is_dir() {
            if remaining_depth > 0 {
                collect_yaml_files(&path, remaining_depth - 1, paths)?;
            }
        } else if path
            .extension()
            .is_some_and(|extension| extension == "yml" || extension == "yaml")
        {
            paths.push(path);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edit_that_follows_a_write_at_once_counts_as_a_change() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("users.json");
        fs::write(&path, "written").unwrap();
        let current = || FileStamp::of(&path).ok();
        assert_eq!(FileStamp::of_written(&path, b"written"), current());
        fs::write(&path, "edited").unwrap();
        assert_ne!(FileStamp::of_written(&path, b"written"), current());
    }
}
