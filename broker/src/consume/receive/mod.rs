//! Serves consumer groups that receive and acknowledge single messages (POP of RocketMQ 5.x). A delivered message is
//! hidden from its group for an *invisible time*. If it is not acknowledged by then, it is redelivered from its
//! original commit log record. `state/in_flight.rs` tracks the unacknowledged messages.
//!
//! | module | what |
//! |---|---|
//! | `worker` | one task for each group and topic, which processes their requests serially |
//! | `take`, `settle` | a worker's two kinds of work: delivering messages, and acknowledging or delaying them |
//! | `cursors`, `search`, `delivery` | the phases of `take`: updating the group's next offset in each queue, selecting messages, and recording their delivery |
//! | `service`, `mailbox`, `worker_state` | the workers' shared dependencies, job queues and state |
//! | `exchange`, `settlement` | the request and result types of `take` and of `settle` |
//! | `connection`, `queue_ref` | identify a consumer, and a queue of the topic or of the retry topic |
//! | `due` | when an unacknowledged message may be delivered |
//! | `read`, `archive_loads` | read messages from the commit log, or from long-term storage |
//! | `directory` | finds workers by group or topic |
//! | `holders` | tracks the consumers for which the broker extends invisible times while they are alive |
//! | `sdk_clients` | tracks whether gRPC clients behind a proxy are alive |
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
