//! Starts each role in this process. `minimq`, `Cluster` and nodes differ only in the presets that they pass, and in the
//! order in which they start and stop their roles.

pub(crate) mod broker;
pub(crate) mod console;
pub(crate) mod filter_servers;
pub(crate) mod name_servers;
pub(crate) mod proxy;
