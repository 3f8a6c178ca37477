//! Finding stored messages: by key (12), by offset in the log (33), by queue entry (321) (`QueryMessageProcessor` of
//! RocketMQ 4.9.8).

mod consume_queue;
mod message;

pub(crate) use consume_queue::consume_queue;
pub(crate) use message::{by_key, view};
