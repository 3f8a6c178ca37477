//! A load generator and benchmarks for brokers, and a minimal reference server to compare them with.
//!
//! Suggested reading order:
//! - `options`: the command line.
//! - `echo`: the reference server, which only appends its input to a file.
//! - `send`, `pull`, `e2e` and `cold`: the basic workloads, called loads. `suite` runs them all and prints a table.
//! - `costs`: what many queues, many connections and gRPC cost. `builds` compares two builds of the broker.
//! - `nodes`: three default nodes beside three JetStream servers, also on slow disks, and a large cluster.
//! - `features`: each feature through each interface. `interfaces` drives the real clients.
//! - `archive`, `catalog`, `dedup`, `filter`, `quotas` and `replication`: benchmarks of single features.
//! - `jetstream` and `jetstream_set`: comparisons with NATS JetStream.
//! - `numbered` and `ordered`: clients for the deduplication and scaling test scripts.
//! - `measure`, `ratios` and `output`: collecting, comparing and printing results.
//! - Helpers: `frames` (pre-encoded requests), `peer` (non-blocking connections), `endpoint` (TLS and signatures),
//!   `grpc` (a minimal client), `proxy` and `receive` (loads of `costs` and `builds`), `access` (a running cluster),
//!   `noise` and `bodies` (message bodies) and `topic` (topic creation).
//!
//! The generator shares the machine with the server that it measures, so it must use little processor time: it has one
//! thread, allocates nothing for a message, and parses answers only as far as necessary.
//!
//! Terms:
//! - A frame's *opaque* is the request id that the answer repeats.
//! - "8×32" means 8 connections with 32 requests in flight each.
//! - A comparison has two *sides*: 0 is the workload, and 1 is its baseline.
#![forbid(unsafe_code)]

mod access;
#[doc(hidden)]
pub mod archive;
mod bodies;
#[doc(hidden)]
pub mod builds;
#[doc(hidden)]
pub mod catalog;
#[doc(hidden)]
pub mod cold;
#[doc(hidden)]
pub mod costs;
#[doc(hidden)]
pub mod dedup;
#[doc(hidden)]
pub mod e2e;
#[doc(hidden)]
pub mod echo;
mod endpoint;
#[doc(hidden)]
pub mod features;
#[doc(hidden)]
pub mod filter;
#[doc(hidden)]
pub mod frames;
mod grpc;
mod interfaces;
mod jetstream;
mod jetstream_set;
#[cfg(test)]
mod layers;
#[doc(hidden)]
pub mod measure;
#[doc(hidden)]
pub mod nodes;
mod noise;
#[doc(hidden)]
pub mod numbered;
#[doc(hidden)]
pub mod options;
pub mod ordered;
mod output;
#[doc(hidden)]
pub mod peer;
mod proxy;
#[doc(hidden)]
pub mod pull;
#[doc(hidden)]
pub mod quotas;
mod ratios;
mod receive;
pub mod replication;
#[doc(hidden)]
pub mod send;
#[doc(hidden)]
pub mod suite;
#[cfg(test)]
mod tests;
mod topic;

#[doc(hidden)]
pub use output::{ReaderGone, print_line};
