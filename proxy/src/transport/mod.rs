//! The network layer of the proxy, the server through which gRPC clients reach the brokers.
//!
//! A connection passes through these modules in order:
//! - `accept` accepts it and applies the connection limit.
//! - `proxy_protocol` reads the client's address from a load balancer's header.
//! - `protocols` does the TLS handshake, and detects gRPC or RocketMQ's TCP protocol.
//! - `http2` serves a gRPC connection.
//! - `grpc` routes each request to a messaging handler, or to the health service in `health`.
//!
//! Supporting modules:
//! - `port` holds the state that all connections share, and `connection` that of a single one.
//! - `threads` pins each connection to a thread, and `executor` runs its calls on one task.
//! - `authority` overwrites the `:authority` header, in which some SDKs send an invalid value.
//! - `mutation` corrupts input for fuzz tests.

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
