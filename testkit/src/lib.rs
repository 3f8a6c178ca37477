//! Shared helpers for the tests of mini-MQ. They panic instead of returning errors.
//!
//! | for | use |
//! |---|---|
//! | a server's settings: loopback, a free port, a folder | [`Keys`] |
//! | servers in the test's process, whose state the test reads | the crate `minimq_test_servers` |
//! | finding lost and reordered messages | [`Ledger`] |
//! | a server as a child process, which can be killed | [`Program`] |
//! | files whose syncs must not wait for the disk | [`folder_in_memory`] |
//! | a disk that can be filled | [`Mount`] |
//! | the errors of a simulated disk | [`errno`] |
//! | waiting for a condition | [`wait`] |
//! | a limit on the tests that run servers at once | [`turn`] |
//! | a port that stays free while its server is down | [`ports`] |
//! | a test that measures or changes the whole process | [`alone`] |
//! | a test that lacks a required tool or privilege | [`skip`] |
//! | the order in which a crate's modules may import each other | [`layers`] |
//!
//! To test a whole cluster in one process, use `minimq::Cluster`, as users do. The multi-process cluster is in
//! `tests/processes.rs`, because only the root package knows the paths of the binaries.
#![forbid(unsafe_code)]

pub mod alone;
pub mod errno;
mod folder;
mod keys;
pub mod layers;
mod ledger;
mod mount;
pub mod ports;
mod program;
mod random;
mod skip;
pub mod turn;
pub mod wait;

pub use folder::folder_in_memory;
pub use keys::{Keys, ON_A_FULL_DISK};
pub use ledger::Ledger;
pub use mount::Mount;
pub use program::Program;
pub use random::{Random, seeds};
pub use rustix::process::Signal;
pub use skip::skip;
