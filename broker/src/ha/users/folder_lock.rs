//! A file lock that keeps a slave from sharing the folder of `users.json` with another broker. A slave keeps
//! `users.json` equal to its master's, so it would overwrite the other broker's changes.

use std::fs::{File, TryLockError};

use minimq_common::private_folder::create_private_folder;

use crate::base::StartError;
use crate::config::{BrokerConfig, users_folder};

const LOCK_FILE: &str = "users.lock";

/// Held while a broker runs: exclusively by a slave, shared by masters.
pub(crate) struct UsersFolderLock(File);

impl UsersFolderLock {
    /// Returns `None` if authentication is off, or the folder is read-only or does not support locks.
    pub(crate) fn acquire(config: &BrokerConfig) -> Result<Option<Self>, StartError> {
        if !config.users.authentication_enabled {
            return Ok(None);
        }
        let folder = users_folder(config);
        let open_lock_file = |()| {
            File::options()
                .read(true)
                .append(true)
                .create(true)
                .open(folder.join(LOCK_FILE))
        };
        let Ok(file) = create_private_folder(&folder).and_then(open_lock_file) else {
            return Ok(None);
        };
        let locked = if config.is_slave() {
            file.try_lock()
        } else {
            file.try_lock_shared()
        };
        match locked {
            Ok(()) => Ok(Some(Self(file))),
            Err(TryLockError::Error(_)) => Ok(None),
            Err(TryLockError::WouldBlock) => Err(StartError::Setting(format!(
                "another broker keeps its users in {}, and a slave would undo the other's changes there. Give each \
                 broker its own authConfigPath with a copy of users.json, or leave the key out and copy the file to \
                 config/ in the store",
                folder.display()
            ))),
        }
    }
}

impl Drop for UsersFolderLock {
    fn drop(&mut self) {
        // Unlock explicitly. A child process holds a copy of the descriptor between fork and exec, and closing ours
        // would not release the lock during that time.
        let _ = self.0.unlock();
    }
}
