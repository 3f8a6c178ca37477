//! [`Producer`]: sends messages.
//!
//! Begin reading at `handle`, which has the public methods, and then `send`, the retry loop. `fast_path` handles the
//! common case of a single attempt.

mod batch;
mod batcher;
mod batching;
mod builder;
mod caches;
mod contained_hook;
mod dedup;
mod delay_level;
mod destinations;
mod fast_path;
mod handle;
mod hung_brokers;
mod keyed;
mod keyed_batcher;
mod oneway;
mod open_batches;
mod outgoing;
mod pending_queues;
mod queue_choice;
mod quota;
mod quota_waiters;
mod receipt;
mod request_reply;
mod send;
mod settings;
mod shared;
mod transaction;
mod transaction_state;
mod unique_key;

pub use batch::split_batch;
pub use batching::Batching;
pub use builder::ProducerBuilder;
pub use handle::Producer;
pub use receipt::{SendReceipt, SendStatus};
pub use transaction::Transaction;
pub use transaction_state::TransactionState;

pub(crate) use outgoing::Outgoing;
pub(crate) use send::is_master_change;
