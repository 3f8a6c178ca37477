//! The network layer of the proxy, the server through which gRPC clients reach the brokers.
//!
//! A connection passes through these modules in order:
//! - `accept` accepts it and applies the connection limit.
//! - `proxy_protocol` reads the client's address from a load balancer's header.
//! - `balancer_check` answers if it is a balancer's check.
//! - `protocols` does the TLS handshake, and detects HTTP/2, HTTP/1.1 or RocketMQ's TCP protocol.
//! - `http2` and `http1` serve the connection.
//! - `plain_http` hands requests that are not gRPC calls to the crate's module `http`.
//! - `grpc` routes each request to a messaging handler, or to the health service in `health`.
//!
//! Supporting modules:
//! - `port` holds the state that all connections share, and `connection` that of a single one.
//! - `threads` pins each connection to a thread, and `executor` runs its calls on one task.
//! - `authority` overwrites the `:authority` header, in which some SDKs send an invalid value.
//! - `peeked` replays the bytes by which the protocol was detected.
//! - `mutation` corrupts input for fuzz tests.

pub(crate) mod accept;
mod authority;
mod balancer_check;
mod connection;
pub(crate) mod executor;
mod grpc;
mod health;
mod http1;
mod http2;
#[cfg(test)]
mod mutation;
mod peeked;
mod plain_http;
pub(crate) mod port;
mod protocols;
mod proxy_protocol;
mod threads;
