//! A client's link to its cluster: `core`, and the requests and tasks that its producers and consumers share.

mod background;
pub(crate) mod core;
pub(crate) mod dialling;
mod fan_out;
mod heartbeats;
mod lookup;
mod lost_masters;
pub(crate) mod queue_offsets;
pub(crate) mod requests;
pub(crate) mod timers;
mod uploads;
