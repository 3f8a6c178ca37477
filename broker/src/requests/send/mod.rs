//! Handles the requests with which producers send a message or a batch. The main path is in `append`.
//!
//! A parked send has a task of its own, which stores and answers it. The connection's later sends to that topic are
//! parked behind it, in `PendingQueues`, so that they keep their order.

mod acknowledge;
mod append;
mod batch;
mod parked;
mod quota;
mod reply;
mod respond;

pub(super) use append::append_collected;
pub(super) use reply::reply;
