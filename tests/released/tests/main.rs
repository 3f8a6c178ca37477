//! Programs that were written against releases.

mod cluster;
#[allow(dead_code, reason = "it was a program of its own, with `main`")]
mod orders;
mod programs;
mod replicas;
mod servers;
