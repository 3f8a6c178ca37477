//! The gateway relays RocketMQ's classic remoting protocol through the proxy's port, so that remoting clients need only
//! the proxy's address. Each client has its own connections to the servers, which get its frames unchanged and check
//! all its rights.
//!
//! Reading path: `request` decides where a frame goes, `upstream` carries it there, and `relay` drives one client's connection.

mod addresses;
mod dial;
mod name_servers;
pub(crate) mod relay;
mod request;
pub(crate) mod shared;
mod topology;
mod upstream;
