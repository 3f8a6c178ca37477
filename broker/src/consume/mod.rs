//! The broker's consumer side. Each module is a service, and uses only those before it in this order: `locks`,
//! `positions`, `retries`, `filters`, `pull`, `receive`.

pub(crate) mod filters;
mod locks;
pub(crate) mod positions;
pub(crate) mod pull;
pub(crate) mod receive;
pub(crate) mod retries;

pub(crate) use locks::{Locking, Takeover};
