//! Requests and entry types of the catalog: a key-value store on the name servers, with the settings that all brokers
//! of a cluster share. A broker set is a master and its slaves.
//!
//! - `map`: the requests that read the store and change it by compare-and-set.
//! - `setting`: the encoding of keys and values.
//! - `content`: a client's in-memory copy of the catalog, and edits to it.
//! - `entries`: the entries for broker sets, topics, consumer groups and broker configuration.
//! - `accounts`, `filters`: the entries for users and their quotas, and for message filters.
//! - `sets`: the requests about a broker set's membership in the catalog.
//! - `broker_keys`: request fields for setting broker configuration cluster-wide.

pub mod accounts;
pub mod broker_keys;
pub mod content;
pub mod entries;
pub mod filters;
pub mod map;
pub mod sets;
pub mod setting;
