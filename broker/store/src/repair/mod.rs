//! Finds damage in the commit log and repairs it. The broker fetches the intact bytes from another member of its broker
//! set.

pub(crate) mod check;
pub(crate) mod end;
