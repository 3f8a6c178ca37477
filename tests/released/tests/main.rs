//! Programs that were written against releases.

mod cluster;
mod managing;
#[allow(dead_code, reason = "it was a program of its own, with `main`")]
mod orders;
mod programs;
mod replicas;
mod servers;
mod service;
mod tls;
mod topics;

/// This compiles with release 0.1.1.
const _: fn(minimq_client::Delivery) -> bool =
    |message| std::panic::catch_unwind(move || message.body().len()).is_ok();
