//! Handles the requests that look up stored messages (`QueryMessageProcessor` of RocketMQ 4.9.8).
//!
//! - `message` finds messages by key (`by_key`) or by commit log offset (`view`).
//! - `locate` searches all topics by key or id, and `states` determines the delivery state of each result.
//! - `consume_queue` lists the raw entries of a consume queue, for debugging.

mod consume_queue;
mod locate;
mod message;
mod states;

pub(crate) use consume_queue::consume_queue;
pub(crate) use locate::locate;
pub(crate) use message::{by_key, view};
