//! The wall clock, which tests can stop and move. Timers use `tokio::time` instead, which tests can pause.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Wall-clock time in milliseconds since 1970 UTC. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Clock(Source);

#[derive(Debug, Clone, Default)]
enum Source {
    #[default]
    System,
    Manual(ManualTime),
}

/// Moves a clock made by [`Clock::manual`].
#[derive(Debug, Clone)]
pub struct ManualTime {
    now_ms: Arc<AtomicI64>,
    /// The sum of the jumps made by `step_ms`.
    stepped_ms: Arc<Mutex<i64>>,
}

/// The wall clock and a monotonic clock at one moment. The difference between them changes when the wall clock jumps.
#[derive(Debug, Clone, Copy, Default)]
pub struct ClockReading {
    pub wall_ms: i64,
    pub monotonic_ms: i64,
}

impl Clock {
    #[must_use]
    pub const fn system() -> Self {
        Self(Source::System)
    }

    /// A clock that stands at `start_ms` until the returned [`ManualTime`] moves it.
    #[must_use]
    pub fn manual(start_ms: i64) -> (Self, ManualTime) {
        let time = ManualTime {
            now_ms: Arc::new(AtomicI64::new(start_ms)),
            stepped_ms: Arc::default(),
        };
        (Self(Source::Manual(time.clone())), time)
    }

    /// Reads the wall clock and the monotonic clock. For a manual clock, `ManualTime::set_ms` and `ManualTime::advance`
    /// move both, and [`ManualTime::step_ms`] moves only the wall clock.
    #[must_use]
    pub fn read(&self) -> ClockReading {
        match &self.0 {
            Source::System => ClockReading {
                wall_ms: self.now_ms(),
                monotonic_ms: crate::system::time_since_boot().as_millis() as i64,
            },
            Source::Manual(time) => {
                let stepped_ms = time
                    .stepped_ms
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner);
                let wall_ms = self.now_ms();
                ClockReading {
                    wall_ms,
                    monotonic_ms: wall_ms - *stepped_ms,
                }
            }
        }
    }

    /// The shared millisecond counter of a manual clock, so that the store's clock can follow it. `None` for the system
    /// clock.
    #[must_use]
    pub fn manual_ms(&self) -> Option<Arc<AtomicI64>> {
        match &self.0 {
            Source::System => None,
            Source::Manual(time) => Some(Arc::clone(&time.now_ms)),
        }
    }

    /// Milliseconds since 1970 UTC. Negative if the machine's clock is set earlier.
    #[must_use]
    pub fn now_ms(&self) -> i64 {
        match &self.0 {
            Source::System => match SystemTime::now().duration_since(UNIX_EPOCH) {
                Ok(since) => i64::try_from(since.as_millis()).unwrap_or(i64::MAX),
                Err(before) => {
                    i64::try_from(before.duration().as_millis()).map_or(i64::MIN, |ms| -ms)
                }
            },
            Source::Manual(time) => time.now_ms.load(Ordering::SeqCst),
        }
    }
}

impl ManualTime {
    /// Sets the clock, forwards or backwards.
    pub fn set_ms(&self, now_ms: i64) {
        self.now_ms.store(now_ms, Ordering::SeqCst);
    }

    /// Makes the wall clock jump while the monotonic clock stands still, as a faulty time server would.
    pub fn step_ms(&self, by_ms: i64) {
        let mut stepped_ms = self
            .stepped_ms
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        *stepped_ms += by_ms;
        self.now_ms.fetch_add(by_ms, Ordering::SeqCst);
    }

    pub fn advance(&self, by: Duration) {
        self.now_ms.fetch_add(
            i64::try_from(by.as_millis()).unwrap_or(i64::MAX),
            Ordering::SeqCst,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_system_clock_is_past_2024() {
        assert!(Clock::system().now_ms() > 1_704_067_200_000);
    }

    #[test]
    fn a_manual_clock_moves_only_by_its_hand_and_for_all_clones() {
        let (clock, time) = Clock::manual(1000);
        let other = clock.clone();
        assert_eq!((clock.now_ms(), other.now_ms()), (1000, 1000));
        time.advance(Duration::from_secs(2));
        assert_eq!(other.now_ms(), 3000);
        time.set_ms(5);
        assert_eq!(clock.now_ms(), 5);
    }
}
