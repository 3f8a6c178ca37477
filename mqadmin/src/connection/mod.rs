//! How a command reaches the cluster: its client with credentials and TLS, the brokers that it targets, and those that do not answer.

pub(crate) mod context;
pub(crate) mod credentials;
pub(crate) mod reachability;
pub(crate) mod target;
pub(crate) mod tls;
pub(crate) mod topology;
