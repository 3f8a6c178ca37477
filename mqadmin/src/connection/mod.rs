//! How an `mqadmin` command connects to the cluster and chooses its brokers.

pub(crate) mod context;
pub(crate) mod credentials;
pub(crate) mod reachability;
pub(crate) mod target;
pub(crate) mod tls;
pub(crate) mod topology;
