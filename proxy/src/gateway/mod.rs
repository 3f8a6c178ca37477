//! The gateway relays RocketMQ's TCP protocol ("remoting", as opposed to gRPC) through the proxy's port, so that
//! clients need only the proxy's address. Each client gets its own connections to the servers. The servers receive its
//! frames unchanged, and do all access control.
//!
//! - `relay` runs the loop for one client's connection, and `request` decides which server each frame goes to.
//! - `upstream` forwards frames to a broker or filter server, `name_servers` to a name server, and `dial` opens those
//!   connections.
//! - `addresses` translates the servers' internal addresses for clients.
//! - `topology` polls the name servers for the cluster's servers and masters.
//! - `shared` has the state common to all connections.

mod addresses;
mod dial;
mod name_servers;
pub(crate) mod relay;
mod request;
pub(crate) mod shared;
mod topology;
mod upstream;
