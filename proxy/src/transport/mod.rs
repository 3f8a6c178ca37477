//! From a TCP connection to its calls: `accept`, then `protocols`, then `http2`, then `grpc`.

pub(crate) mod accept;
mod authority;
mod connection;
pub(crate) mod executor;
mod grpc;
mod health;
mod http2;
#[cfg(test)]
mod mutation;
pub(crate) mod port;
mod protocols;
mod proxy_protocol;
mod threads;
