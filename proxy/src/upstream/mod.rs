//! The proxy's connections to name servers and brokers.

pub(crate) mod body_limit;
pub(crate) mod connector;
pub(crate) mod queue_settings;
pub(crate) mod reachability;
pub(crate) mod routes;
