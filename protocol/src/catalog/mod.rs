//! Requests and entry types of the catalog.
//!
//! An entry's key is `KIND/NAME`, and its revision is the one at which it last changed.
//!
//! In a declaration with `setting!`, the word after the colon is the entry's `Kind`.

pub mod accounts;
pub mod broker_keys;
pub mod content;
pub mod entries;
pub mod filters;
pub mod map;
pub mod sets;
pub mod setting;
