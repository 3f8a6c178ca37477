//! Resizes topics without breaking their message order, and drains and retires broker sets. `docs/operate/scale.md`
//! describes the steps.
//!
//! `mqadmin` drives the process. Each step is stored in the catalog before it takes effect, and can be repeated.
//! Brokers only apply the catalog's entries.
//!
//! - A set is *active*, *draining* (read-only in the routes) or *retired* (removed from the cluster). A drained set is
//!   *sealed* once it refuses sends.
//! - A *resize* changes a topic's placements. Its record in the topic's catalog entry has the old ones (`from`), the
//!   new ones (`to`), the step, and the *owner*: the run of `mqadmin` that drives it. Another run may take it over.
//! - When the queues of an ordered topic change, a key may map to another queue, where its new messages could overtake
//!   its old ones. So the topic's sends are *paused* meanwhile.
//! - *Remains* are the messages still left at a set, such as unread ones, timers and dead letters.

pub(crate) mod drain;
mod fitness;
pub(crate) mod moves;
mod reopen;
pub(crate) mod resize;
pub(crate) mod retire;
mod routes;
pub(crate) mod session;
mod survey;
