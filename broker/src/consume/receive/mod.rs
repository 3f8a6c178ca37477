//! Groups that receive and acknowledge single messages (POP of RocketMQ 5.x). A message that is not acknowledged in time comes again
//! from its original record: it is not copied, and has no timer in the log. `state/in_flight.rs` has what is in flight.
//!
//! | module | what |
//! |---|---|
//! | `worker` | one task for each group and topic, which does their jobs in turn |
//! | `take`, `settle` | its two kinds of work: handing out, and acknowledging or putting off |
//! | `cursors`, `search`, `delivery` | the parts of `take`: where the group stands, what it gets by a deadline, and the write |
//! | `service`, `mailbox`, `worker_state` | what all workers share, the jobs of each, and its state |
//! | `exchange`, `settlement`, `connection`, `queue_ref`, `due` | the types that they share |
//! | `read` | reads its queues, from the log or from the archive |
//! | `directory` | finds workers by group or topic |
//! | `holders`, `sdk_clients` | the consumers whose messages are renewed, and whether they live |
//! | `lost_answers` | takes back what has not reached its consumer |
//! | `priorities` | the order of the queues in a topic of type PRIORITY |
//! | `room` | how many messages may be in flight |
//! | `retries` | how they also get what waits in the group's retry topic |

mod archive_loads;
mod connection;
mod cursors;
mod delivery;
mod directory;
mod due;
mod exchange;
mod holders;
mod lost_answers;
mod mailbox;
mod priorities;
mod queue_ref;
mod read;
mod recent_answers;
mod retries;
mod room;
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
pub(crate) use retries::origin_in;
pub(crate) use sdk_clients::SdkIdentity;
pub(crate) use service::Receives;
pub(crate) use settle::pause_ms;
pub(crate) use settlement::{Handle, Outcome, Settled, Settlement};

/// Messages that one request acknowledges.
pub(crate) const MOST_ACKNOWLEDGED: usize = 1 << 16;
