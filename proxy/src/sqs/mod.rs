//! The actions of Amazon's SQS in its JSON protocol. `docs/develop/sqs.md` describes their use, and
//! `minimq_common::sqs` what a queue is. Start reading at `dispatch`.
//!
//! As in `http`, messages are sent, received and settled by the handlers in `calls`. Terms:
//! - A message's *attributes* are its typed properties. Its *system attributes* are what SQS itself knows of it.
//! - An *entry* is one item of a batch, and has its own result.
//! - To *redrive* a message is to move it to its queue's dead-letter queue, which is another queue.

mod attributes;
mod batch;
mod changes;
pub(crate) mod dispatch;
mod error;
mod queues;
mod receive;
mod redrive;
mod request;
mod send;
mod settle;
