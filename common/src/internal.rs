//! Not for users: what our own crates share. It may change in any release.

pub use crate::unidentified::{EvictionToken, UnidentifiedConnections};
