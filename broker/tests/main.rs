//! A broker in this process.

mod allocations;
mod layers;
mod requests;
mod sql_golden;
