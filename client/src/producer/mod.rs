//! [`Producer`]: sends messages.
//!
//! Begin reading at `handle`, which has the public methods, and then `send`, the retry loop. `fast_path` handles the
//! common case of a single attempt.

mod answer;
mod batch;
mod batcher;
mod batching;
mod builder;
mod caches;
mod compression;
mod contained_hook;
mod copies;
mod dedup;
mod delay_level;
mod destinations;
mod fast_path;
mod handle;
mod hung_brokers;
mod keyed;
mod keyed_batcher;
mod large_batches;
mod local_parts;
mod oneway;
mod open_batches;
mod pending_queues;
mod queue_choice;
mod quota;
mod quota_waiters;
mod request_reply;
mod send;
mod settings;
mod shared;
mod stopped_keys;
mod trace_sender;
mod transaction;
mod unique_key;

pub use crate::message::transaction_state::TransactionState;
pub use crate::receipt::SendReceipt;
pub use batch::split_batch;
pub use batching::Batching;
pub use builder::ProducerBuilder;
pub use copies::MessageCopy;
pub use handle::Producer;
pub use transaction::Transaction;

pub(crate) use builder::start_tracer;
