//! The proxy. It serves the gRPC protocol of the RocketMQ 5.x SDKs, plain HTTP and SQS, and translates calls into
//! requests to brokers in *remoting*, RocketMQ's original TCP protocol.
//!
//! Any proxy can serve any call. A proxy persists nothing, because receipt handles and transaction ids encode where a
//! message is. A proxy needs no credentials either, because brokers verify each client's own signature.
//!
//! Terms of this crate:
//! - A *call* is one gRPC call or HTTP request of a client.
//! - An SDK sends its *settings*, which say what it publishes or subscribes to, on its long-lived `Telemetry` stream.
//!   On that stream the proxy answers the settings, and forwards the brokers' transaction checks. (The settings of a
//!   topic or group are something else: its configuration at the brokers.)
//! - With a *transaction check*, a broker asks a producer whether to commit a transaction that is still open.
//! - A *session* is what the proxy keeps for one client, including that client's own connections to the brokers.
//! - A session's *member* describes its client, producer or consumer: its identity, group, topics and subscriptions.
//! - A *slot* represents a client on one connection, and keeps its session alive. At first the slot lasts only as long
//!   as the client's calls. Once a broker has allowed a request that needs a permission, the client is *admitted*: its
//!   slot stays until the client is idle or loses a right, or the connection ends.
//! - A *refusal* is the error with which a call or a relayed request fails, whether the proxy or a broker caused it.
//! - A *suspect* broker has failed recently, and is avoided where there is a choice.
//! - A *charge* counts bytes against a memory limit until it is dropped.
//! - A *pop* is the request with which the proxy receives messages from a broker. It makes them invisible to the rest
//!   of the group for the *invisible time*.
//! - A *receipt handle* is the token that identifies one delivery of a message. With it the client *settles* the
//!   message: it acknowledges, delays or dead-letters it.
//! - A *push consumer* is an SDK consumer that passes messages to a handler, unlike a simple consumer, which is polled.
//! - A *message group* is the key under which FIFO messages keep their order. It is unrelated to consumer groups.
//! - The proxy *dismisses* its clients by ending their connections, so that they move to another machine.
//! - Before it stops, the proxy *drains*: it still serves, but fails its health checks so that load balancers turn
//!   away. A connection drains by giving its requests time to finish before it closes.
//!
//! In `gateway/`:
//! - An *upstream* is the gateway's connection to a server on behalf of one client, unrelated to the layer `upstream`.
//! - The *topology* is the name servers' list of all broker sets, with their masters, slaves and filter servers.
//! - A server's *internal address* is the one that it has registered at the name servers, and that the gateway dials.
//! - A client can *select* one server with `SELECT_SERVER`, and all requests of that connection then go to that server.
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
//! | `sqs` | the actions of Amazon's SQS, which use them too |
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
mod json_file;
mod server;
mod sessions;
mod sqs;
mod timings;
mod transport;
mod upstream;
pub mod wire;

pub use calls::dispatch::METHODS;
pub use command_line::{check, run, run_with_broker};
pub use config::ProxyConfig;
pub use json_file::JsonFile;
pub use server::{Host, Proxy, Running, StartError};
pub use timings::Timings;
pub use transport::executor::{CallExecutor, run_with_calls};
pub use wire::status::code;
