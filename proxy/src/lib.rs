//! The proxy. It serves the gRPC protocol of the RocketMQ 5.x SDKs and plain HTTP, and translates calls into requests
//! to brokers in *remoting*, RocketMQ's original TCP protocol.
//!
//! Any proxy can serve any call. A proxy persists nothing, because receipt handles and transaction ids encode where a
//! message is. A proxy needs no credentials either, because brokers verify each client's own signature.
//!
//! Terms of this crate:
//! - A *call* is one gRPC call or HTTP request of a client.
//! - An SDK sends its *settings*, which say what it publishes or subscribes to, on its long-lived `Telemetry` stream.
//!   On that stream the proxy answers the settings, and forwards the brokers' transaction checks.
//! - A *session* is what the proxy keeps for one client, including that client's own connections to the brokers.
//! - A *slot* represents a client on one connection, and keeps its session alive. At first the slot lasts only as long
//!   as the client's calls. Once a broker has allowed a request that needs a permission, the client is *admitted*: its
//!   slot stays until the client is idle or loses a right, or the connection ends.
//! - A *suspect* broker has failed recently, and is avoided where there is a choice.
//! - A *charge* counts bytes against a memory limit until it is dropped.
//! - A *pop* is the request with which the proxy receives messages from a broker. It makes them invisible to the rest
//!   of the group for the *invisible time*.
//! - A *push consumer* is an SDK consumer that passes messages to a handler. A *simple consumer* leaves receiving and
//!   acknowledging to its application.
//! - A *message group* is the key under which FIFO messages keep their order. It is unrelated to consumer groups.
//! - The proxy *dismisses* its clients by ending their connections, so that they move to another machine.
//!
//! Each layer imports only the layers listed above it. `tests/proxy/layers.rs` in the repository checks this.
//!
//! | layer | what |
//! |---|---|
//! | `config`, `timings` | configuration keys, and fixed timeouts |
//! | `dismissal` | whether clients should move to another machine |
//! | `wire` | gRPC messages and status codes, their encoding, and memory limits |
//! | `upstream` | the brokers of each topic, and the connections to them |
//! | `sessions` | the state of each producer and consumer |
//! | `calls` | the handlers, which send requests to brokers on a client's behalf |
//! | `http` | the JSON routes below `/v1/`, which use the same handlers |
//! | `gateway` | relays the classic remoting protocol, accepted on the same port |
//! | `transport` | the port: PROXY protocol, TLS, HTTP/1.1, HTTP/2, gRPC and its health service |
//! | `server` | start and stop, metrics, and reports to the name servers |
//! | `json_file`, `command_line` | the program `mqproxy` |
#![forbid(unsafe_code)]
#![warn(clippy::match_bool, clippy::from_iter_instead_of_collect)]

mod calls;
mod command_line;
mod config;
mod dismissal;
mod gateway;
mod http;
#[doc(hidden)]
pub mod internal;
mod json_file;
mod server;
mod sessions;
mod timings;
mod transport;
mod upstream;
#[doc(hidden)]
pub mod wire;

#[doc(hidden)]
pub use command_line::run;
pub use config::ProxyConfig;
pub use server::{Proxy, Running, StartError};
#[doc(hidden)]
pub use wire::status::code;
