//! Finds corruption in the commit log and repairs it. The broker fetches the intact bytes from another member of its
//! broker set (a master and its slaves).
//!
//! | module | what |
//! |---|---|
//! | `check` | checks the log of an open store, and repairs it or gives a part up |
//! | `end` | a doubtful end of the log, and the epoch of a repaired end |

pub(crate) mod check;
pub(crate) mod end;
