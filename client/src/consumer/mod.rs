//! The client's consumers. [`PushConsumer`], [`PullConsumer`] and [`Receiver`] share one implementation, which the
//! module `running` starts and stops. A consumer works in pull mode (`pulling`) or in receive mode (`receiving`). The
//! other modules support both.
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
mod process_queue;
mod pulling;
mod push;
pub mod rebalance;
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
