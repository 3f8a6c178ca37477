//! Transport of mini-MQ: remoting servers and clients on tokio. Speaks the protocol of `RemotingCommand` in RocketMQ
//! 4.9.8.
//!
//! To read the code, begin with `service`, the interface that a broker or name server implements. Continue with `task`,
//! which runs one connection, reading through `reader` and writing through `FrameBuffer`; then `server` and `client`.
//! `minimq_protocol` defines what frames contain.
//!
//! Terms of this crate:
//!
//! - A *frame* is one request or answer as it is sent: its length, header and body.
//! - The *peer* is the other end of a connection, whether client or server.
//! - The *service* is the application's handler of the requests that arrive on a connection.
//! - A *call* is an outgoing request that awaits its answer. The *opaque* is the correlation id that matches an answer
//!   to its request, and the *remark* is an answer's error text.
//! - A *read* is the batch of frames that one socket read returned.
//! - The *outbox* is a connection's queue of frames to write. Any task may add to it, but only the connection's own
//!   task uses the socket.
//! - Two memory *budgets* are shared by all connections of a server or client: one for partly received frames, and one
//!   for unwritten output.
//! - A client's *pool* holds its connections, one for each address. The *buffer pool* holds a thread's spare I/O
//!   buffers.
//! - A *pipe* takes the place of a socket between a client and a server in the same process.
//! - A request, received or sent, is *in flight* until it is answered. A *one-way* request gets no answer.
//! - A client closes a connection once a call has timed out and the peer has been silent for the *dead-peer timeout*.
//! - An *introduction* is a gateway's first request on a connection, which names the address of the client behind it.
//!
//! ```
//! use std::{sync::Arc, time::Duration};
//! use minimq_protocol::{Command, NoHeader};
//! use minimq_remoting::{Answers, Client, ClientConfig, Connection, Server, ServerConfig, Service};
//!
//! struct Echo;
//!
//! impl Service for Echo {
//!     type Session = ();
//!     fn open(&self, _connection: &Connection) {}
//!     fn request(&self, _session: &mut (), request: Command, answers: &mut Answers<'_>) {
//!         match request.code {
//!             1 => answers.answer_head(request.id(), 0, None, None::<&NoHeader>, &[request.body.clone()]),
//!             _ => answers.unknown_code(&request),
//!         }
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let server = Server::bind(ServerConfig::new("127.0.0.1:0".parse()?), Arc::new(Echo))?.spawn();
//! let client = Client::new(ClientConfig::default())?;
//! let request = Command::request(1).with_body("hello");
//! let answer = client.call(&server.local_addr().to_string(), request, Duration::from_secs(3)).await?;
//! assert_eq!(answer.body, "hello");
//! server.shutdown(Duration::from_secs(5)).await;
//! # Ok(())
//! # }
//! ```
#![forbid(unsafe_code)]

pub mod address;
mod answers;
mod budget;
mod buffer_pool;
mod calls;
mod catalog_client;
pub mod client;
pub mod connection;
mod credentials;
pub mod error;
mod frame_buffer;
mod frame_stream;
pub mod grpc_client;
mod in_memory;
mod introduction;
mod latencies;
pub mod limits;
mod listener;
mod local_servers;
mod loopback_alias;
mod opener;
mod reader;
mod registry;
pub mod server;
pub mod service;
mod shared_outbox;
mod stream;
mod task;
pub mod tls;

pub use answers::{Answers, DeferredAnswers, Responder};
pub use catalog_client::{CatalogClient, Draft, FixedNameServers, NameServers};
pub use client::{Client, ClientConfig};
pub use connection::{Connection, PendingCall, RequestSigner};
pub use credentials::Credentials;
pub use error::{CallError, CloseReason, ConnectCause, ConnectFailure, SendError};
pub use frame_buffer::FrameBuffer;
pub use frame_stream::{FrameBudget, FrameQueue, FrameStream};
pub use in_memory::{Dialer, PipeListener, client_in_memory, serve_in_memory};
pub use introduction::verifies_clients;
pub use latencies::{CLASS_ENDS_MS, Latencies, Latency, LatencyRow};
pub use limits::Limits;
pub use listener::Listener;
pub use local_servers::{LocalServer, local_address};
pub use loopback_alias::{is_loopback_alias, is_machine_name, look_up, own_ip_towards};
pub use opener::{Attempt, NewConnection, OpenResult, Opener};
pub use server::{Server, ServerConfig, ServerHandle, cannot_listen, is_due, listen};
pub use service::{NoServerRequests, ServerRequests, Service};
pub use shared_outbox::SharedOutbox;
pub use stream::Stream;
pub use tls::{ClientAuth, ClientTls, ServerTls, TlsError, TlsMode};
