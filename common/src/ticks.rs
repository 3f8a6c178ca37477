//! A blocking interval timer for dedicated threads, whose work must continue even while a hung disk blocks the async
//! runtime.

use std::convert::Infallible;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

/// Dropping this guard ends the iterator returned by `blocking_ticks`.
#[derive(Debug)]
pub struct TicksGuard {
    _sender: mpsc::Sender<Infallible>,
}

/// Returns an iterator that blocks for `interval` before each item, and ends at once when the guard is dropped.
pub fn blocking_ticks(interval: Duration) -> (TicksGuard, impl Iterator<Item = ()> + Send) {
    // Nothing is ever sent. A receive either times out, which is a tick, or fails because the guard was dropped.
    let (_sender, receiver) = mpsc::channel();
    let tick =
        move || (receiver.recv_timeout(interval) == Err(RecvTimeoutError::Timeout)).then_some(());
    (TicksGuard { _sender }, std::iter::from_fn(tick))
}
