//! The proxy's network layer. `accept` takes a TCP connection, `protocols` does TLS and detects the protocol, `http2`
//! serves the connection, and `grpc` turns each request into a call.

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
