//! Sending and receiving over plain HTTP, below the path `/v1/`. `openapi.json` describes the routes, and
//! `docs/develop/http.md` their use.
//!
//! A request is converted to the request message of the equivalent gRPC call, and passed to the same handlers in
//! `calls`. So routing, failover, limits and shutdown work as for the SDKs. Start reading at `dispatch`.

pub(crate) mod body;
pub(crate) mod browsers;
pub(crate) mod caller;
pub(crate) mod dispatch;
pub(crate) mod error;
mod headers;
mod query;
mod recall;
mod receive;
mod route;
mod send;
pub(crate) mod settle;
mod status;
