//! Load for brokers, and a reference server to compare them with.
//!
//! To read the code, begin with `options`. Continue with `echo` (the reference server, which appends its input to a
//! file), the loads `send`, `pull`, `e2e` and `cold`, `suite` (runs all of them and prints a table), `pairs` and `production` (ratios of two loads),
//! `filter` (filter server and broker together), `replication` (master and slave), `timers`, `receive`, `proxy` and `measure` (the results of a
//! run). `frames` creates requests once and only changes their opaques, and `peer` is a socket of the single thread.
//!
//! The generator shares the machine with the server that it measures, so it must use little processor time: it has one
//! thread, allocates nothing for a message, and parses answers only as far as necessary.
#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod archive;
#[doc(hidden)]
pub mod bare_grpc;
#[doc(hidden)]
pub mod builds;
#[doc(hidden)]
pub mod catalog;
#[doc(hidden)]
pub mod cold;
#[doc(hidden)]
pub mod consume;
#[doc(hidden)]
pub mod dedup;
#[doc(hidden)]
pub mod e2e;
#[doc(hidden)]
pub mod echo;
#[doc(hidden)]
pub mod filter;
#[doc(hidden)]
pub mod frames;
mod grpc;
#[doc(hidden)]
pub mod jetstream;
#[doc(hidden)]
pub mod jetstream_set;
#[cfg(test)]
mod layers;
#[doc(hidden)]
pub mod measure;
mod member;
mod noise;
#[doc(hidden)]
pub mod numbered;
#[doc(hidden)]
pub mod options;
pub mod ordered;
mod output;
#[doc(hidden)]
pub mod pairs;
#[doc(hidden)]
pub mod peer;
#[doc(hidden)]
pub mod production;
#[doc(hidden)]
pub mod proxy;
#[doc(hidden)]
pub mod pull;
#[doc(hidden)]
pub mod quotas;
mod ratios;
#[doc(hidden)]
pub mod receive;
pub mod replication;
#[doc(hidden)]
pub mod send;
#[doc(hidden)]
pub mod suite;
#[cfg(test)]
mod tests;
#[doc(hidden)]
pub mod timers;
mod topic;

#[doc(hidden)]
pub use output::{ReaderGone, tell};
