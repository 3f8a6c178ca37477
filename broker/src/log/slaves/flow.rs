//! The rate at which a log is copied.

use std::time::Duration;

use tokio::time::Instant;

const SECOND: Duration = Duration::from_secs(1);

/// Measures a transfer rate, second by second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flow {
    /// Begin of the current second.
    since: Instant,
    /// Bytes since then.
    bytes: u64,
    /// Bytes in the second before.
    rate: u64,
}

impl Default for Flow {
    fn default() -> Self {
        let since = Instant::now();
        Self {
            since,
            bytes: 0,
            rate: 0,
        }
    }
}

impl Flow {
    pub(crate) fn add(&mut self, bytes: u64, now: Instant) {
        if now.duration_since(self.since) >= SECOND {
            let rate = self.rate(now);
            self.since = now;
            self.bytes = 0;
            self.rate = rate;
        }
        self.bytes += bytes;
    }

    fn rate(&self, now: Instant) -> u64 {
        let counted = now.duration_since(self.since);
        if counted < SECOND {
            self.rate
        } else if counted < 2 * SECOND {
            (self.bytes as f64 / counted.as_secs_f64()) as u64
        } else {
            // Any byte after the first second would have begun a new one.
            0
        }
    }

    /// Bytes in the last full second.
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
        let at = |ms| flow.since + Duration::from_millis(ms);
        let early = at(400);
        let next = at(1000);
        let late = at(5000);
        flow.add(500, early);
        assert_eq!(flow.rate(early), 0, "the second is not over");
        flow.add(70, next);
        assert_eq!(flow.rate(next), 500);
        assert_eq!(flow.rate(late), 0, "nothing came for seconds");
    }
}
