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
pub mod archive;
mod bodies;
pub mod builds;
pub mod catalog;
pub mod cold;
pub mod costs;
pub mod dedup;
pub mod e2e;
pub mod echo;
mod endpoint;
pub mod features;
pub mod filter;
pub mod frames;
mod grpc;
mod interfaces;
mod jetstream;
mod jetstream_set;
#[cfg(test)]
mod layers;
pub mod measure;
pub mod nodes;
mod noise;
pub mod numbered;
pub mod options;
pub mod ordered;
mod output;
pub mod peer;
mod proxy;
pub mod pull;
pub mod quotas;
mod ratios;
mod receive;
pub mod replication;
pub mod send;
pub mod suite;
#[cfg(test)]
mod tests;
mod topic;

pub use output::{ReaderGone, print_line};
