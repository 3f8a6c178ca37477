//! The proxy's side of its connections to name servers and brokers: topic routes, broker clients, size limits and
//! health probes.

pub(crate) mod body_limit;
pub(crate) mod connector;
pub(crate) mod reachability;
pub(crate) mod routes;
