//! Serves consumer groups that receive and acknowledge single messages (POP of RocketMQ 5.x). A message that is not
//! acknowledged in time is redelivered from its original commit log record. Start reading at `worker.rs`.
//!
//! - A worker reads the queues of its topic and of the group's retry topic. It plans steps without a lock, and writes
//!   them to the journal only if the group's in-flight state has not changed meanwhile.
//! - Each round of a worker is one pass over its waiters.
//! - All topics of a group share one retry topic. A worker that reads a retry of another topic therefore parks it.

mod archive_loads;
mod backlog;
mod connection;
mod cursors;
mod delivery;
mod directory;
mod due;
mod exchange;
mod holders;
mod limits;
mod lost_answers;
mod mailbox;
mod priorities;
mod queue_ref;
mod read;
mod recent_answers;
mod recipients;
mod retries;
mod sdk_clients;
mod search;
mod service;
mod settle;
mod settlement;
mod take;
mod trials;
mod worker;
mod worker_state;

pub(crate) use connection::Consumer;
pub(crate) use exchange::{ReceiveRequest, ReceivedBatch, Start};
pub(crate) use retries::original_topic_of_retry;
pub(crate) use sdk_clients::SdkIdentity;
pub(crate) use service::ReceiveService;
pub(crate) use settle::retry_backoff_ms;
pub(crate) use settlement::{DeliveryHandle, SettleReceiver, SettleResult, Settlement};

pub(crate) const MAX_ACKS_PER_REQUEST: usize = 1 << 16;
