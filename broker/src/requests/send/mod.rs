//! Sends: codes 10, 310 and 320. `append` has the sends of one read stored, and answers them. `parked` has those that
//! must wait. `reply` serves codes 324 and 325.

mod append;
mod parked;
mod quota;
mod reply;

pub(super) use append::append_collected;
pub(super) use reply::reply;
