//! Not for users: what our own crates share. It may change in any release.

use std::fs::File;
use std::io::{self, ErrorKind};

pub use crate::access_address::AccessAddress;
pub use crate::byte_count::{ByteCount, Charge};
pub use crate::config::live::LayeredConfig;
pub use crate::config::sources::RawSetting;
pub use crate::escape::{escape_line, escape_lines};
pub use crate::private_folder::create_private_folder;
pub use crate::ticks::{TicksGuard, blocking_ticks};
pub use crate::unidentified::{EvictionToken, UnidentifiedConnections};

/// Whether the disk is full, or a quota is used up.
pub fn lacks_space(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded
    )
}

/// Reads from the disk itself, bypassing the page cache. Returns `None` if the system or the file system cannot do that.
pub fn read_uncached(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<Option<usize>> {
    crate::system::read_uncached(file, buffer, offset)
}
