//! Resizes topics without breaking their message order, and drains and retires broker sets. `docs/operate/scale.md`
//! describes the steps.
//!
//! `mqadmin` drives the process. Each step is stored in the catalog before it takes effect, and can be repeated.
//! Brokers only apply the catalog's entries.
//!
//! The record of a resize has the old placements (`from`), the new ones (`to`), the step, and the run of `mqadmin` that
//! drives it (`owner`). Another run may take the resize over.
//!
//! When the queues of an ordered topic change, a key may map to another queue, where its new messages could overtake
//! its old ones. So the topic is paused meanwhile.

pub mod drain;
mod fitness;
pub mod moves;
mod reopen;
pub mod resize;
pub mod retire;
mod routes;
pub mod session;
mod survey;
