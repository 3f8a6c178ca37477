//! How an `mqadmin` command connects to the cluster and chooses its brokers.
//!
//! - `context`: the client and the common options that every command receives.
//! - `credentials`: finds the account that signs requests.
//! - `reachability`: collects warnings and unreachable brokers for the command's result.
//! - `target`: resolves the options `-b` (broker) and `-c` (cluster) to addresses.
//! - `tls`: loads the TLS settings.
//! - `topology`: reads which clusters and brokers exist.

pub(crate) mod context;
pub(crate) mod credentials;
pub(crate) mod reachability;
pub(crate) mod target;
pub(crate) mod tls;
pub(crate) mod topology;
