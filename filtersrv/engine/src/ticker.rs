//! A thread that increments wasmtime's *epoch*, a counter, every millisecond while any filter runs, and is parked
//! otherwise. Wasmtime interrupts a filter when the epoch reaches the filter's deadline.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, Thread};
use std::time::Duration;

pub(crate) const TICK: Duration = Duration::from_millis(1);
/// After waking, the thread ticks at least this many times before it parks again. Waking it for each of many short
/// filter runs would cost more than these ticks.
const MIN_TICKS_BEFORE_PARK: u32 = 16;

#[derive(Debug)]
struct Shared {
    active_guards: AtomicUsize,
    stop: AtomicBool,
}

/// The handle of the thread, which ends when this is dropped.
#[derive(Debug)]
pub(crate) struct Ticker {
    shared: Arc<Shared>,
    thread: Thread,
}

impl Ticker {
    /// `tick` must increase the epoch.
    pub(crate) fn start(mut tick: impl FnMut() + Send + 'static) -> std::io::Result<Self> {
        let shared = Arc::new(Shared {
            active_guards: AtomicUsize::new(0),
            stop: AtomicBool::new(false),
        });
        let state = shared.clone();
        let handle = thread::Builder::new()
            .name("filter-ticker".to_owned())
            .spawn(move || {
                let mut ticks_since_wake = MIN_TICKS_BEFORE_PARK;
                while !state.stop.load(Ordering::Acquire) {
                    if state.active_guards.load(Ordering::Acquire) == 0
                        && ticks_since_wake >= MIN_TICKS_BEFORE_PARK
                    {
                        // No wake-up is lost: `park` returns at once if `keep_ticking` has called `unpark` since the
                        // previous `park`.
                        thread::park();
                        ticks_since_wake = 0;
                    } else {
                        thread::sleep(TICK);
                        tick();
                        ticks_since_wake = ticks_since_wake.saturating_add(1);
                    }
                }
            })?;
        Ok(Self {
            shared,
            thread: handle.thread().clone(),
        })
    }

    pub(crate) fn keep_ticking(self: &Arc<Self>) -> TickerGuard {
        if self.shared.active_guards.fetch_add(1, Ordering::AcqRel) == 0 {
            self.thread.unpark();
        }
        TickerGuard {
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

/// Held while a filter runs. The thread ticks as long as any guard exists.
#[derive(Debug)]
pub(crate) struct TickerGuard {
    ticker: Arc<Ticker>,
}

impl Drop for TickerGuard {
    fn drop(&mut self) {
        self.ticker
            .shared
            .active_guards
            .fetch_sub(1, Ordering::AcqRel);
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
        let tick_count = || ticks.load(Ordering::SeqCst);
        assert_eq!(tick_count(), 0, "nothing has run yet");
        for _ in 0..3 {
            let (one, other) = (ticker.keep_ticking(), ticker.keep_ticking());
            drop(one);
            // The second guard keeps the clock running.
            let (before, begin) = (tick_count(), Instant::now());
            while tick_count() < before + 5 {
                assert!(
                    begin.elapsed() < Duration::from_secs(30),
                    "the clock does not tick"
                );
                thread::sleep(TICK);
            }
            drop(other);
            let begin = Instant::now();
            let mut before = tick_count();
            let final_count = loop {
                thread::sleep(TICK * 30);
                match tick_count() {
                    now if now == before => break now,
                    now => before = now,
                }
                assert!(
                    begin.elapsed() < Duration::from_secs(30),
                    "the clock never stops"
                );
            };
            assert!(final_count > 0);
        }
    }
}
