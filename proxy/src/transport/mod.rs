//! The proxy's port. A connection passes through `accept`, `proxy_protocol` and `protocols`, which hands it to `http2`,
//! `http1` or the gateway. Each of its requests then goes to `grpc` or `plain_http`.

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
