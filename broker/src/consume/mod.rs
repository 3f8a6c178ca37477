//! The ways to consume, and what they share. Each folder is a service, and uses only those above it in this table.
//!
//! | module | what |
//! |---|---|
//! | `locks` | locks on queues, for consumers that pull in order |
//! | `positions` | how far each group has consumed, and where a new one starts |
//! | `retries` | messages that are sent back, and dead letters |
//! | `filters` | filters that are deployed by name |
//! | `pull` | groups that pull |
//! | `receive` | groups that receive and acknowledge single messages |

pub(crate) mod filters;
mod locks;
pub(crate) mod positions;
pub(crate) mod pull;
pub(crate) mod receive;
pub(crate) mod retries;

pub(crate) use locks::{Locking, Takeover};
