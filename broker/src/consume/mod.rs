//! The broker's consumer side. Each module is a service, and uses only those above it in this table.
//!
//! | module | what |
//! |---|---|
//! | `locks` | locks on queues, for consumers that pull in order |
//! | `positions` | how far each group has consumed, and where a new one starts |
//! | `retries` | failed messages that consumers send back for a retry, and dead letters |
//! | `filters` | filters that are deployed by name |
//! | `pull` | consumers that pull by queue offset |
//! | `receive` | consumers that receive and acknowledge single messages (POP) |

pub(crate) mod filters;
mod locks;
pub(crate) mod positions;
pub(crate) mod pull;
pub(crate) mod receive;
pub(crate) mod retries;

pub(crate) use locks::{Locking, Takeover};
