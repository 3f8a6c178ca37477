//! Folders for messages and secrets, which other users of the machine must not read.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

pub(crate) const OWNER_ONLY: u32 = 0o700;

/// Creates a folder and its missing parents with mode 0700. An existing folder keeps its mode.
///
/// # Errors
/// The I/O error from creating a folder.
pub fn create_private_folder(path: &Path) -> io::Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(OWNER_ONLY)
        .create(path)
}
