//! Serves consumer groups that receive and acknowledge single messages (POP of RocketMQ 5.x). A message that is not
//! acknowledged within its invisible time is redelivered from its original record: it is not copied, and has no timer
//! in the log. `state/in_flight.rs` holds the state of the messages in flight.
//!
//! | module | what |
//! |---|---|
//! | `worker` | one task for each group and topic, which processes their requests serially |
//! | `take`, `settle` | a worker's two kinds of work: delivering messages, and acknowledging or delaying them |
//! | `cursors`, `search`, `delivery` | the phases of `take`: updating the group's cursors, selecting messages, and recording them |
//! | `service`, `mailbox`, `worker_state` | the workers' shared dependencies, job queues and state |
//! | `exchange`, `settlement`, `connection`, `queue_ref`, `due` | shared types |
//! | `read`, `archive_loads` | reads queues from the commit log or the archive |
//! | `directory` | finds workers by group or topic |
//! | `holders`, `sdk_clients` | liveness of the consumers whose invisible times the broker renews |
//! | `recent_answers`, `lost_answers` | requeues messages whose answer has not reached the consumer |
//! | `priorities` | the order of the queues in a topic of type PRIORITY |
//! | `limits` | how many messages may be in flight |
//! | `retries` | delivers the messages of the group's retry topic |

mod archive_loads;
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
mod retries;
mod sdk_clients;
mod search;
mod service;
mod settle;
mod settlement;
mod take;
mod worker;
mod worker_state;

pub(crate) use connection::Consumer;
pub(crate) use exchange::{ReceiveRequest, ReceivedBatch, Start};
pub(crate) use retries::original_topic_of_retry;
pub(crate) use sdk_clients::SdkIdentity;
pub(crate) use service::ReceiveService;
pub(crate) use settle::retry_backoff_ms;
pub(crate) use settlement::{DeliveryHandle, SettleReceiver, SettleResult, Settlement};

/// Maximum number of messages that one request acknowledges.
pub(crate) const MAX_ACKS_PER_REQUEST: usize = 1 << 16;
