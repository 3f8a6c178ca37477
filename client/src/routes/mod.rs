//! Where topics and brokers are: the name servers, their answers, and the cache of those.

pub(crate) mod endpoint;
pub(crate) mod fingerprints;
pub(crate) mod name_servers;
pub mod route;
pub(crate) mod table;
