//! Not for users: what our own crates share. It may change in any release.

pub use crate::access_address::AccessAddress;
pub use crate::byte_count::{ByteCount, Charge};
pub use crate::config::live::LayeredConfig;
pub use crate::config::sources::RawSetting;
pub use crate::escape::{escape_line, escape_lines};
pub use crate::private_folder::create_private_folder;
pub use crate::ticks::{TicksGuard, blocking_ticks};
pub use crate::unidentified::{EvictionToken, UnidentifiedConnections};
