//! Changes the queues and sets of topics without breaking their order, and empties sets. `docs/operate/scale.md` has the steps.
//!
//! Each step is stored in the catalog before it takes effect, and may be repeated. Brokers only obey the entries.

pub(crate) mod drain;
mod fitness;
pub(crate) mod moves;
mod reopen;
pub(crate) mod resize;
pub(crate) mod retire;
mod routes;
pub(crate) mod session;
mod survey;
