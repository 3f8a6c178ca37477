//! Finds corruption in the commit log and repairs it. The broker fetches the intact bytes from another member of its
//! broker set (a master and its slaves).
//!
//! | module | what |
//! |---|---|
//! | `check` | finds corrupt ranges in the open log, and overwrites them with a copy or accepts their loss |
//! | `end` | detects after a restart that the log may have lost its last records, and prepares their repair |

pub(crate) mod check;
pub(crate) mod end;
