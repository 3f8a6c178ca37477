//! A cluster's catalog: the settings that all its broker sets share.

pub mod accounts;
pub mod broker_keys;
pub mod content;
pub mod entries;
pub mod filters;
pub mod map;
pub mod sets;
pub mod setting;
