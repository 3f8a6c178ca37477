//! Keeps local changes of `users.json` from being lost when ACL users from the master or the catalog replace them. A
//! revision file records which users were last replicated; if `users.json` differs from them, it is first quarantined
//! as `users.json.kept-N`.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use minimq_common::acl::Users;
use minimq_common::atomic_file::write_private_with_backup;

const QUARANTINE_PREFIX: &str = "users.json.kept-";

/// Identifies the users that a broker has last sent to a slave, or received from a master.
///
/// A slave may replace its users without quarantining them if they still match `digest` and the incoming revision has a
/// higher `number`.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Revision {
    /// The first revision is 1. Each later number is at least the end offset of the master's log when these users were
    /// sent, so revisions can be compared with log offsets.
    pub(super) number: i64,
    pub(super) digest: String,
}

impl Revision {
    /// Returns this revision with a digest that matches no users, so that the current users count as local changes.
    pub(super) fn unconfirmed(self) -> Self {
        Self {
            digest: "unconfirmed".to_owned(),
            ..self
        }
    }
}

pub(super) struct UserFiles {
    pub(super) users: PathBuf,
    pub(super) revision: PathBuf,
}

impl UserFiles {
    pub(super) fn read_revision(&self) -> Option<Revision> {
        let text = fs::read_to_string(&self.revision).ok()?;
        let (number, digest) = text.trim().split_once(' ')?;
        Some(Revision {
            number: number.parse().ok()?,
            digest: digest.to_owned(),
        })
    }

    /// A write error does not stop replication: at worst, a file is later quarantined needlessly.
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

    /// Copies `users.json` before it is replaced, unless an equal copy exists. The `incoming` users serve only to name
    /// their source in the warning.
    pub(super) fn quarantine(&self, incoming: &Users) -> io::Result<()> {
        let content = match fs::read(&self.users) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            read => read?,
        };
        for number in 1.. {
            let path = self
                .users
                .with_file_name(format!("{QUARANTINE_PREFIX}{number}"));
            if !path.exists() {
                write_private_with_backup(&path, &content).map_err(io::Error::other)?;
            }
            if fs::read(&path)? == content {
                tracing::warn!("{}", quarantine_message(&path, incoming));
                break;
            }
        }
        Ok(())
    }

    /// The copies that no operator has deleted yet.
    pub(super) fn quarantined(&self) -> Vec<PathBuf> {
        let entries = self
            .users
            .parent()
            .and_then(|folder| fs::read_dir(folder).ok());
        let mut paths: Vec<PathBuf> = entries
            .into_iter()
            .flatten()
            .flatten()
            .filter(|entry| {
                entry
                    .file_name()
                    .to_string_lossy()
                    .starts_with(QUARANTINE_PREFIX)
            })
            .map(|entry| entry.path())
            .collect();
        paths.sort();
        paths
    }
}

pub(super) fn quarantine_message(path: &Path, incoming: &Users) -> String {
    let source = incoming.catalog_version().map_or("master", |_| "catalog");
    format!(
        "this broker had other users or policies than its {source}, and has taken the {source}'s. Its own are kept in \
         {}: repeat the changes that you still want, and delete that file",
        path.display()
    )
}
