//! The real `mqnamesrv` over sockets, alone and in a Raft group of three.

mod catalog;
mod consensus;
mod displaced_slaves;
mod faults;
mod harness;
mod program;
mod recorded_requests;
mod rocketmq_regressions;
mod settings_and_access;
mod soak;
