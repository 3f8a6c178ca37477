//! The queues of Amazon's SQS, as proxies and brokers both see them. A *queue* is a topic, and a consumer group of the
//! same name. Its settings are attributes of the topic.
//!
//! A broker reads a request that changes a queue itself, because only the request's own bytes are signed.

mod change;
mod error;
mod name;
mod settings;

pub use change::{ChangeKind, QueueChange};
pub use error::{Error, ErrorCode, Result, parse_request};
pub use name::QueueName;
pub use settings::{QueueSettings, Redrive, number_within};
