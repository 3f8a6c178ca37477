//! Finds damage in the commit log and repairs it.

pub mod check;
pub mod end;
