//! The client's consumers. [`PushConsumer`], [`PullConsumer`] and [`Receiver`] share one implementation, which the
//! module `running` starts and stops. A consumer works in pull mode (`pulling`) or in receive mode (`receiving`). The
//! other modules support both.
//!
//! Terms of this folder:
//!
//! - The *membership* is the state that all tasks of one consumer share.
//! - A *part* of the consumer's work (a topic, a queue or a broker) reports success or failure through its *indicator*.
//!   A reported problem lasts until the part succeeds or its indicator is dropped.
//! - The *budget* limits the bytes of the message bodies that the consumer holds, in all its queues together.
//! - A consumer is *polled* if the application asks it for messages, instead of giving it a handler.
//! - A pull or receive request is a long poll: the server may hold it unanswered for the *hold time*.
//! - A queue's *start offset* is where the group begins in it, such as the queue's end for a new group.
//! - A queue is *stalled* if one message keeps it from advancing for too long.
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
