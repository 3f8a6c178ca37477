//! The proxy's handlers of the gRPC calls of RocketMQ 5 SDKs. The HTTP routes share those that send, receive and settle.
//!
//! Handlers:
//!
//! * `discovery`: topic routes and queue assignments
//! * `send`: sending and recalling messages, and ending transactions
//! * `receive`: receiving messages
//! * `settle`: acknowledging, delaying or dead-lettering a received message
//! * `telemetry`: the stream on which client and proxy exchange settings
//! * `membership`: registering and unregistering a client at the brokers
//!
//! Shared by the handlers:
//!
//! * `dispatch`: reads a request and chooses its handler
//! * `call`, `link`, `context`: the state of one call, of one connection, and of the whole proxy, respectively
//! * `names`: validates topic and group names, and adds their namespace
//! * `presence`: keeps brokers informed about a client whose calls are spread over several proxies
//! * `rights`: detects that a client has lost an access right

pub(crate) mod call;
pub(crate) mod context;
mod discovery;
pub(crate) mod dispatch;
pub(crate) mod link;
mod membership;
mod names;
mod presence;
pub(crate) mod receive;
mod rights;
pub(crate) mod send;
pub(crate) mod settle;
mod telemetry;
