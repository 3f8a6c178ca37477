//! Folders for messages and secrets, which other users of the machine must not read.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

pub(crate) const OWNER_ONLY: u32 = 0o700;

/// Creates a folder and its missing parents for this user alone. A folder that exists keeps the mode that its operator has chosen.
///
/// # Errors
/// The system's.
pub fn create_private_folder(path: &Path) -> io::Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(OWNER_ONLY)
        .create(path)
}
