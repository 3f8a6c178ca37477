//! [`Producer`]: sends messages. Each way of sending has its own file; `send` makes the attempts.

mod batch;
mod batcher;
mod batching;
mod builder;
mod contained_hook;
mod dedup;
mod delay_level;
mod destinations;
mod fast_path;
mod handle;
mod hung_brokers;
mod keyed;
mod known;
mod lane_table;
mod lanes;
mod oneway;
mod open_batches;
mod outgoing;
mod queue_choice;
mod quota;
mod quota_lines;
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
pub(crate) use send::has_moved;
