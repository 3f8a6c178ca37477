//! Tests of a cluster of real processes. Producers and consumers of all kinds run while roles are stopped, killed, moved and absent;
//! afterwards a checker compares what was acknowledged with what was delivered.

mod processes;
mod roles;
mod soak;
mod traffic;
