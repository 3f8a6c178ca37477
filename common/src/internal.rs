//! Utilities for mini-MQ's other crates. They are not part of the stable API, and may change in any release.

use std::fs::File;
use std::io::{self, ErrorKind};

pub use crate::access_address::AccessAddress;
pub use crate::byte_count::{ByteCount, Charge};
pub use crate::config::live::LayeredConfig;
pub use crate::config::security::looks_secret;
pub use crate::config::sources::RawSetting;
pub use crate::escape::{escape_line, escape_lines};
pub use crate::private_folder::create_private_folder;
pub use crate::ticks::{TicksGuard, blocking_ticks};
pub use crate::unidentified::{EvictionToken, UnidentifiedConnections};

/// Whether the error means that the disk is full or a disk quota is used up.
pub fn lacks_space(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded
    )
}

/// Reads from the disk itself, bypassing the page cache. Returns the number of bytes read, or `None` if the operating
/// system or the file system does not support such reads.
pub fn read_uncached(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<Option<usize>> {
    crate::system::read_uncached(file, buffer, offset)
}
