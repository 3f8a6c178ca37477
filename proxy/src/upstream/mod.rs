//! The name servers and brokers, as the proxy sees them.

pub(crate) mod body_limit;
pub(crate) mod connector;
pub(crate) mod reachability;
pub(crate) mod routes;
