//! Sending and receiving over plain HTTP, below the path `/v1/`. `openapi.json` describes the routes, and
//! `docs/develop/http.md` their use.
//!
//! A request becomes the message of the equivalent gRPC call, and is passed to the same handlers in `calls`. So
//! routing, failover, limits and draining are those of the SDKs. `dispatch` shows the way of a request.

mod body;
pub(crate) mod caller;
pub(crate) mod dispatch;
pub(crate) mod error;
mod query;
mod receive;
mod route;
mod send;
mod settle;
