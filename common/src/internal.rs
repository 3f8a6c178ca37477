//! Not for users: what our own crates share. It may change in any release.

pub use crate::byte_count::{ByteCount, Charge};
pub use crate::unidentified::{EvictionToken, UnidentifiedConnections};
