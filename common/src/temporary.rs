//! A temporary folder for servers in this process. It is removed even if their last tasks still write to it.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use tempfile::TempDir;

use crate::private_folder::OWNER_ONLY;

const MAX_REMOVE_ATTEMPTS: u32 = 200;
const REMOVE_BACKOFF: Duration = Duration::from_millis(10);

/// A folder in the system's folder for temporary files. Removed with its content when it is dropped.
#[derive(Debug)]
pub struct TemporaryFolder(TempDir);

impl TemporaryFolder {
    /// Creates the folder.
    ///
    /// # Errors
    /// The system's error, with the path.
    pub fn new() -> std::io::Result<Self> {
        tempfile::Builder::new()
            .prefix("minimq-")
            .permissions(Permissions::from_mode(OWNER_ONLY))
            .tempdir()
            .map(Self)
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for TemporaryFolder {
    fn drop(&mut self) {
        // A server that was dropped without being stopped may still create files, so removal can fail or the folder can
        // come back. Retry until the server's tasks have ended.
        for _ in 0..MAX_REMOVE_ATTEMPTS {
            let _ = std::fs::remove_dir_all(self.path());
            std::thread::sleep(REMOVE_BACKOFF);
            if !self.path().exists() {
                break;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_is_private() {
        let folder = TemporaryFolder::new().unwrap();
        let mode = folder.path().metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0, "only the owner has access");
    }

    #[test]
    fn a_folder_is_removed_even_if_files_are_still_written() {
        let folder = TemporaryFolder::new().unwrap();
        let path = folder.path().to_owned();
        let writer = std::thread::spawn({
            let path = path.join("inner");
            move || {
                for n in 0..200 {
                    let _ = std::fs::create_dir(&path);
                    let _ = std::fs::write(path.join(n.to_string()), "x");
                }
            }
        });
        drop(folder);
        writer.join().unwrap();
        assert!(!path.exists());
    }
}
