//! The broker's consumer side. Each module is a service, and uses only those above it in this table.
//!
//! | module | what |
//! |---|---|
//! | `locks` | queue locks, which give an ordered consumer exclusive use of a queue |
//! | `positions` | how far each group has consumed, and where a new one starts |
//! | `retries` | failed messages that consumers send back for a retry, and dead letters |
//! | `filters` | named server-side message filters that operators attach to a group |
//! | `pull` | consumers that pull by queue offset |
//! | `receive` | consumers that receive and acknowledge single messages (POP) |

pub(crate) mod filters;
mod locks;
pub(crate) mod positions;
pub(crate) mod pull;
pub(crate) mod receive;
pub(crate) mod retries;

pub(crate) use locks::{Locking, Takeover};
