//! How an `mqadmin` command connects to the cluster and chooses its brokers.

pub mod context;
pub mod credentials;
pub mod reachability;
pub mod target;
pub mod tls;
pub mod topology;
