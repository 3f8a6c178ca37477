//! Handles producers' sends (request codes 10, 310 and 320). Start reading at `append`, which plans, stores and answers them.
//!
//! `batch` writes sends to the commit log, `respond` decides when and by whom each is answered, and `acknowledge` builds the answers.
//! `quota` applies rate limits, and `parked` has the sends that must wait. `reply` serves request-reply calls (codes 324 and 325).

mod acknowledge;
mod append;
mod batch;
mod parked;
mod quota;
mod reply;
mod respond;

pub(super) use append::append_collected;
pub(super) use reply::reply;
