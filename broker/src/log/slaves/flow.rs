//! Measures the throughput of a replication connection, for status reports.

use std::time::Duration;

use tokio::time::Instant;

const SECOND: Duration = Duration::from_secs(1);

/// Measures a transfer rate, second by second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flow {
    window_start: Instant,
    bytes: u64,
    /// Bytes per second in the previous window.
    previous_rate: u64,
}

impl Default for Flow {
    fn default() -> Self {
        let window_start = Instant::now();
        Self {
            window_start,
            bytes: 0,
            previous_rate: 0,
        }
    }
}

impl Flow {
    pub(crate) fn add(&mut self, bytes: u64, now: Instant) {
        if now.duration_since(self.window_start) >= SECOND {
            let rate = self.rate(now);
            self.window_start = now;
            self.bytes = 0;
            self.previous_rate = rate;
        }
        self.bytes += bytes;
    }

    /// Bytes per second in the most recent complete window.
    fn rate(&self, now: Instant) -> u64 {
        let elapsed = now.duration_since(self.window_start);
        if elapsed < SECOND {
            self.previous_rate
        } else if elapsed < 2 * SECOND {
            (self.bytes as f64 / elapsed.as_secs_f64()) as u64
        } else {
            // The last second was idle: any byte in it would have started a new window.
            0
        }
    }

    /// The current transfer rate in bytes per second.
    pub(crate) fn per_second(&self) -> i64 {
        i64::try_from(self.rate(Instant::now())).unwrap_or(i64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_that_of_the_last_second_and_falls_to_zero() {
        let mut flow = Flow::default();
        let at = |ms| flow.window_start + Duration::from_millis(ms);
        let early = at(400);
        let after_one_second = at(1000);
        let late = at(5000);
        flow.add(500, early);
        assert_eq!(flow.rate(early), 0, "the second is not over");
        flow.add(70, after_one_second);
        assert_eq!(flow.rate(after_one_second), 500);
        assert_eq!(flow.rate(late), 0, "nothing came for seconds");
    }
}
