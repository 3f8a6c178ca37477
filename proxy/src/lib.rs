//! The proxy. It serves the gRPC protocol of the RocketMQ 5.x SDKs, and makes remoting requests to brokers for them. It stores
//! nothing and has no account: receipt handles and transaction ids say where a message is, and brokers check each client's own
//! signature. So any proxy serves any call.
//!
//! | module | what |
//! |---|---|
//! | `server`, `link`, `executor` | the port, one connection at it, and the task of its calls |
//! | `proxy_protocol`, `authority` | what a connection passes before HTTP/2 reads it |
//! | `grpc` | from an HTTP/2 request to its handler, and back |
//! | `requests`, `compression`, `responses`, `memory` | the messages of a call as bytes, and the limit on them |
//! | `wire`, `status` | the protocol's messages and codes |
//! | `call` | what every handler works with: the caller, its deadline, requests to brokers |
//! | `routes`, `body_limit` | the brokers of each topic, and the largest body that brokers take |
//! | `names` | the names that a client's topics and groups have at brokers |
//! | `refused_starts` | how the reason of a refused start reaches a Java application |
//! | `session`, `membership` | one producer or consumer, and how brokers learn of it |
//! | `presence` | what brokers are told about a client whose calls go to several proxies |
//! | `place` | how long a client keeps its place, and the watch on its rights |
//! | `discovery`, `send`, `receive`, `settle`, `telemetry` | the handlers |
//! | `ack_batches` | acknowledgements that go to a broker together |
//! | `message` | between a message of the protocol and a stored record |
//! | `timings` | the periods and time limits that no key sets |
//! | `health`, `metrics`, `reports` | its state, for balancers, Prometheus and name servers |
//! | `config`, `json_file`, `command_line` | the program `mqproxy` |
#![forbid(unsafe_code)]
#![warn(clippy::match_bool, clippy::from_iter_instead_of_collect)]

mod ack_batches;
mod authority;
mod body_limit;
mod call;
mod command_line;
mod compression;
mod config;
mod discovery;
mod executor;
mod grpc;
mod health;
#[doc(hidden)]
pub mod internal;
mod json_file;
mod link;
mod membership;
mod memory;
mod message;
mod metrics;
mod names;
mod place;
mod presence;
mod proxy_protocol;
mod receive;
mod refused_starts;
mod reports;
mod requests;
mod responses;
mod routes;
mod send;
mod server;
mod session;
mod settle;
mod status;
mod telemetry;
mod timings;
#[doc(hidden)]
pub mod wire;

#[doc(hidden)]
pub use command_line::run;
pub use config::ProxyConfig;
pub use server::{Proxy, Running, StartError};
#[doc(hidden)]
pub use status::code;
