//! Keeps a slave from sharing `users.json` with another broker, whose changes it would take for edits and undo.

use std::fs::{File, TryLockError};

use minimq_common::internal::create_private_folder;

use crate::base::StartError;
use crate::config::{BrokerConfig, users_folder};

const LOCK_FILE: &str = "users.lock";

/// Held while a broker runs. Masters may share it.
pub(crate) struct UsersFolderLock(File);

impl UsersFolderLock {
    /// `None` without users, and in a folder that is read-only or has no locks.
    pub(crate) fn take(keys: &BrokerConfig) -> Result<Option<Self>, StartError> {
        if !keys.users.authentication_enabled {
            return Ok(None);
        }
        let folder = users_folder(keys);
        let open = |()| {
            File::options()
                .read(true)
                .append(true)
                .create(true)
                .open(folder.join(LOCK_FILE))
        };
        let Ok(file) = create_private_folder(&folder).and_then(open) else {
            return Ok(None);
        };
        let locked = if keys.is_slave() {
            file.try_lock()
        } else {
            file.try_lock_shared()
        };
        match locked {
            Ok(()) => Ok(Some(Self(file))),
            Err(TryLockError::Error(_)) => Ok(None),
            Err(TryLockError::WouldBlock) => Err(StartError::Setting(format!(
                "another broker keeps its users in {}, and a slave would undo the other's changes there. Give each broker its own \
                 authConfigPath with a copy of users.json, or leave the key out and copy the file to config/ in the store",
                folder.display()
            ))),
        }
    }
}

impl Drop for UsersFolderLock {
    fn drop(&mut self) {
        // Closing is not enough while a child process that is being started has the descriptor too.
        let _ = self.0.unlock();
    }
}
