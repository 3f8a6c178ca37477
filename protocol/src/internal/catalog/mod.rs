//! Requests and entry types of the catalog: the settings (topics, groups, users, filters and more) that all brokers of
//! a cluster share, and that the name servers store.

pub mod accounts;
pub mod broker_keys;
pub mod content;
pub mod entries;
pub mod filters;
pub mod map;
pub mod sets;
pub mod setting;
