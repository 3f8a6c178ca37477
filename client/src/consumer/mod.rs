//! The client's consumers. There are three public types:
//!
//! - [`PushConsumer`] (`push`) calls the application's handler with each message.
//! - [`PullConsumer`] (`polled`, `stream`) lets the application poll for messages.
//! - [`Receiver`] (`receiver`) lets the application fetch and acknowledge single messages.
//!
//! They share one implementation, which `running` starts and stops. It works in one of two modes. In `pulling`, a
//! group's members divide the queues among themselves and commit offsets. In `receiving` (RocketMQ's POP), they own no
//! queues and acknowledge each message.
//!
//! The other modules support both modes:
//!
//! - State: `settings`, `membership` (group and subscriptions) and `budget` (the memory limit).
//! - Handler calls: `handler`, `watched` (hooks and tracing), and `outcome` and `failure` (return values).
//! - Health: `health`, `status` (its public types), `liveness` (hung servers), and `group_checks` and `absent_sets`
//!   (mismatched subscriptions, and brokers that have left a route).
//! - Reports for admin tools: `stats` and `inspection`.
//! - `shared_methods`: macros for the methods that the public types have in common.
//!
//! `tests/layers.rs` enforces which module may import which.

mod absent_sets;
mod budget;
mod failure;
mod group_checks;
mod handler;
mod health;
mod inspection;
mod liveness;
mod membership;
mod outcome;
mod polled;
mod pulling;
mod push;
mod receiver;
mod receiving;
mod running;
mod settings;
mod shared_methods;
mod stats;
mod status;
mod stream;
mod watched;

pub use outcome::{OrderedOutcome, Outcome, Outcomes};
pub use polled::{PullConsumer, PullConsumerBuilder};
pub use push::{PushConsumer, PushConsumerBuilder};
pub use receiver::{Receiver, ReceiverBuilder};
pub use receiving::Taken;
pub use settings::StartFrom;
pub use status::{
    ConsumerEvent, ConsumerEvents, ConsumerPart, ConsumerProblem, ConsumerState, ConsumerStatus,
};
pub use stream::{MessageStream, Received};
