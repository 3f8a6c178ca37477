//! The clock for running filters: a thread that increases the epoch every millisecond while a filter runs, and sleeps
//! otherwise.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, Thread};
use std::time::Duration;

/// Length of an epoch.
pub(crate) const TICK: Duration = Duration::from_millis(1);
/// The thread sleeps after this many ticks without a running filter. To wake it for each of many short runs would
/// cost more than these ticks.
const BEFORE_REST: u32 = 16;

#[derive(Debug)]
struct Shared {
    running: AtomicUsize,
    stop: AtomicBool,
}

/// The thread. Ends when this is dropped.
#[derive(Debug)]
pub(crate) struct Ticker {
    shared: Arc<Shared>,
    thread: Thread,
}

impl Ticker {
    /// Starts the thread. `tick` must increase the epoch.
    pub(crate) fn start(mut tick: impl FnMut() + Send + 'static) -> std::io::Result<Self> {
        let shared = Arc::new(Shared {
            running: AtomicUsize::new(0),
            stop: AtomicBool::new(false),
        });
        let seen = shared.clone();
        let handle = thread::Builder::new()
            .name("filter-ticker".to_owned())
            .spawn(move || {
                let mut ticks = BEFORE_REST;
                while !seen.stop.load(Ordering::Acquire) {
                    if seen.running.load(Ordering::Acquire) == 0 && ticks >= BEFORE_REST {
                        // Returns at once if a filter has run since the last call.
                        thread::park();
                        ticks = 0;
                    } else {
                        thread::sleep(TICK);
                        tick();
                        ticks = ticks.saturating_add(1);
                    }
                }
            })?;
        Ok(Self {
            shared,
            thread: handle.thread().clone(),
        })
    }

    /// Keeps the clock running until the result is dropped.
    pub(crate) fn run(self: &Arc<Self>) -> Running {
        if self.shared.running.fetch_add(1, Ordering::AcqRel) == 0 {
            self.thread.unpark();
        }
        Running {
            ticker: self.clone(),
        }
    }
}

impl Drop for Ticker {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Release);
        self.thread.unpark();
    }
}

/// The clock runs as long as this exists.
#[derive(Debug)]
pub(crate) struct Running {
    ticker: Arc<Ticker>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.ticker.shared.running.fetch_sub(1, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicU64;
    use std::time::Instant;

    #[test]
    fn the_clock_runs_only_while_a_filter_runs() {
        let ticks = Arc::new(AtomicU64::new(0));
        let counter = ticks.clone();
        let tick = move || {
            counter.fetch_add(1, Ordering::SeqCst);
        };
        let ticker = Arc::new(Ticker::start(tick).unwrap());
        let seen = || ticks.load(Ordering::SeqCst);
        assert_eq!(seen(), 0, "nothing has run yet");
        for _ in 0..3 {
            let (one, other) = (ticker.run(), ticker.run());
            drop(one);
            // The second guard keeps the clock running.
            let (before, begin) = (seen(), Instant::now());
            while seen() < before + 5 {
                assert!(begin.elapsed() < Duration::from_secs(30), "it stands still");
                thread::sleep(TICK);
            }
            drop(other);
            let begin = Instant::now();
            let mut before = seen();
            let at_rest = loop {
                thread::sleep(TICK * 30);
                match seen() {
                    now if now == before => break now,
                    now => before = now,
                }
                assert!(begin.elapsed() < Duration::from_secs(30), "it never rests");
            };
            assert!(at_rest > 0);
        }
    }
}
