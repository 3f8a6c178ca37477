//! [`Producer`]: sends messages.
//!
//! - API and state: `handle` has the public methods and `shared` the state behind them. `builder` collects the
//!   `settings`.
//! - Sending: `send` is the retry loop, which takes an `outgoing` request and returns a `receipt`. `fast_path` handles
//!   the common case of a single attempt, with the queues and connections cached in `destinations`.
//! - Choosing a queue: `queue_choice` goes round-robin, `keyed` maps a key to a queue, and `hung_brokers` avoids
//!   brokers that do not answer.
//! - Batches: `batch` encodes one. `batcher` collects messages automatically in `open_batches`, within the limits in
//!   `batching`. `keyed_batcher` does so in `pending_queues`, which keep each key's order.
//! - Other kinds of send: `oneway`, `request_reply` and `transaction`.
//! - Rate limits: `quota` resends what a broker has throttled, and `quota_waiters` keeps those sends in order.
//! - Helpers: `dedup` supports the brokers' deduplication, `delay_level` validates delay levels, `unique_key` is a
//!   message's id, and `contained_hook` catches panics in the application's send hook.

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
