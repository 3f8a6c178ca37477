//! Damage that another member of the broker set may be able to repair. The broker fetches the sound bytes.
//!
//! | module | what |
//! |---|---|
//! | `unrepaired` | damage that a start has found. The queues were built without it, so its repair takes another start |
//! | `unreadable` | damage that a reader has found. The queues are right, so it is repaired while the store is open |
//! | `end` | an incomplete last record, and the epoch of a repaired end |
//! | `sound` | finds the sound records beside damage |

pub(crate) mod end;
pub(crate) mod sound;
pub(crate) mod unreadable;
pub(crate) mod unrepaired;
