//! The gateway relays classic clients through the proxy's port. Each gateway serves one broker set, and each client
//! gets its own connections to the cluster's servers. They receive the client's frames unchanged, and do all access
//! control.
//!
//! Begin with `relay`, the loop for one client. Its *upstream* servers are the master, a filter server and the name
//! servers. With `SELECT_SERVER` as its first request, a client can instead *select* one server by its internal
//! address. All the client's requests then go to that server.

mod addresses;
mod dial;
mod name_servers;
pub(crate) mod relay;
mod request;
pub(crate) mod shared;
mod topology;
mod upstream;
