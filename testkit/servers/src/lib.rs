//! Servers in the test's process, whose state the test can read: a [`LocalBroker`], a [`name_server`], or a
//! [`LocalCluster`] of several. They panic instead of returning errors.
//!
//! They are apart from `minimq_testkit`, so that a change to the broker rebuilds only the tests that run a broker.
#![forbid(unsafe_code)]

mod cluster;
mod local;

pub use cluster::LocalCluster;
pub use local::{LocalBroker, name_server, name_server_with_heartbeat_timeout};
