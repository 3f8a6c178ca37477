//! Servers and clients over real sockets.

mod allocations;
mod client;
mod common;
mod descriptors;
mod first_call;
mod hostile;
mod limits;
mod server;
mod tls;
