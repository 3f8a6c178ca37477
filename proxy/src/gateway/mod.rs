//! The gateway relays classic clients through the proxy's port. Each gateway serves one broker set, and each client
//! gets its own connections to the cluster's servers. The servers receive the client's frames unchanged, and do all
//! access control.
//!
//! Begin with `relay`, the loop for one client. It relays to the master, a filter server and the name servers, unless
//! the client's first request selects one server.

mod addresses;
mod dial;
mod name_servers;
pub(crate) mod relay;
mod request;
pub(crate) mod shared;
mod topology;
mod upstream;
