//! Consumers. [`PushConsumer`], [`PullConsumer`] and [`Receiver`] are public handles to the consumer in `running`,
//! which has two parts:
//!
//! * its group state, subscriptions and health (`membership`, `health`)
//! * a mode: owning queues and committing offsets (`pulling`), or acknowledging single messages (`receiving`)
//!
//! The modules are layered, and each imports only lower layers. `tests/layers.rs` lists and enforces the order.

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
