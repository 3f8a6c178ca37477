//! Handles the requests that look up stored messages (`QueryMessageProcessor` of RocketMQ 4.9.8).

mod consume_queue;
mod locate;
mod message;
mod states;

pub(crate) use consume_queue::consume_queue;
pub(crate) use locate::locate;
pub(crate) use message::{by_key, view};
