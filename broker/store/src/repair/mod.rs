//! Finds damage in the commit log and repairs it.

pub(crate) mod check;
pub(crate) mod end;
