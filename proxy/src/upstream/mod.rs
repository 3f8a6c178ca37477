//! The gRPC proxy's connections to name servers and brokers.
//!
//! - `body_limit`: the maximum message size, which follows the limits that the brokers report.
//! - `connector`: creates the clients that connect to brokers.
//! - `reachability`: probes name servers and brokers, to decide whether the proxy is ready.
//! - `routes`: caches which brokers and queues each topic has.

pub(crate) mod body_limit;
pub(crate) mod connector;
pub(crate) mod reachability;
pub(crate) mod routes;
