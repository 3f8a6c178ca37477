//! The files that keep a master from overwriting users that only its slave has.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use minimq_common::acl::internal::Users;
use minimq_common::atomic_file::write_private_with_backup;

/// A number follows.
const KEPT_PREFIX: &str = "users.json.kept-";

/// The users that a broker has last sent to a slave, or taken from a master. It decides only whether a file is kept aside.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Revision {
    /// The first is 1. A later one is at least the end of the master's log when it shared them, so a slave with more of that log
    /// has them.
    pub(super) number: i64,
    pub(super) digest: String,
}

impl Revision {
    /// Matches no users, so they count as this broker's own.
    pub(super) fn unconfirmed(self) -> Self {
        Self {
            digest: "unconfirmed".to_owned(),
            ..self
        }
    }
}

pub(super) struct Files {
    pub(super) users: PathBuf,
    pub(super) revision: PathBuf,
}

impl Files {
    pub(super) fn read_revision(&self) -> Option<Revision> {
        let text = fs::read_to_string(&self.revision).ok()?;
        let (number, digest) = text.trim().split_once(' ')?;
        Some(Revision {
            number: number.parse().ok()?,
            digest: digest.to_owned(),
        })
    }

    /// A failure does not stop replication: at worst, a file is later kept aside without need.
    pub(super) fn update_revision(&self, current: &mut Option<Revision>, new: Revision) {
        if current.as_ref() == Some(&new) {
            return;
        }
        let text = format!("{} {}\n", new.number, new.digest);
        if let Err(error) = write_private_with_backup(&self.revision, text.as_bytes()) {
            tracing::warn!("cannot note the revision of the users: {error}");
        }
        *current = Some(new);
    }

    /// Copies the file of users before `taken` replace them, unless an equal copy exists.
    pub(super) fn keep_aside(&self, taken: &Users) -> io::Result<()> {
        let content = match fs::read(&self.users) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            read => read?,
        };
        for number in 1.. {
            let path = self.users.with_file_name(format!("{KEPT_PREFIX}{number}"));
            if !path.exists() {
                write_private_with_backup(&path, &content).map_err(io::Error::other)?;
            }
            if fs::read(&path)? == content {
                tracing::warn!("{}", kept_text(&path, taken));
                break;
            }
        }
        Ok(())
    }

    /// The copies that no operator has deleted yet.
    pub(super) fn kept(&self) -> Vec<PathBuf> {
        let folder = self
            .users
            .parent()
            .and_then(|folder| fs::read_dir(folder).ok());
        let mut paths: Vec<PathBuf> = folder
            .into_iter()
            .flatten()
            .flatten()
            .filter(|entry| entry.file_name().to_string_lossy().starts_with(KEPT_PREFIX))
            .map(|entry| entry.path())
            .collect();
        paths.sort();
        paths
    }
}

pub(super) fn kept_text(path: &Path, taken: &Users) -> String {
    let source = taken.catalog_version().map_or("master", |_| "catalog");
    format!(
        "this broker had other users or policies than its {source}, and has taken the {source}'s. Its own are kept in {}: repeat the \
         changes that you still want, and delete that file",
        path.display()
    )
}
