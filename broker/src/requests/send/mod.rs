//! Handles the requests with which producers send a message or a batch.
//!
//! - `append` is the main path: it validates, stores and answers the sends collected from one read of a socket.
//! - `batch` writes those sends to the commit log together.
//! - `respond` decides how each send is answered.
//! - `acknowledge` builds the answers, and holds them back until the messages are flushed or replicated.
//! - `quota` applies rate limits.
//! - `parked` keeps sends that cannot be stored yet, for example while their topic's deduplication state is loaded.
//! - `reply` passes a consumer's reply to the waiting producer, in request-reply messaging.

mod acknowledge;
mod append;
mod batch;
mod parked;
mod quota;
mod reply;
mod respond;

pub(super) use append::append_collected;
pub(super) use reply::reply;
