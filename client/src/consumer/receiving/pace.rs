//! Decides how many messages a consumer fetches ahead of the application, so that short jobs wait for no broker.
//!
//! A fetched message is hidden from the other members. So only as many are fetched ahead as the application has lately
//! finished in `WORK_AHEAD`, and none for jobs that take longer.

use std::time::Duration;

use minimq_protocol::header::MOST_FETCHED_AHEAD;

const WORK_AHEAD: Duration = Duration::from_millis(10);

/// Moving averages over the last finished jobs. The default has measured none, and fetches nothing ahead.
#[derive(Default)]
pub(super) struct Pace {
    jobs: u32,
    time: Duration,
    body_len: f64,
}

impl Pace {
    pub(super) fn record(&mut self, time: Duration, body_len: usize) {
        self.jobs = (self.jobs + 1).min(MOST_FETCHED_AHEAD as u32);
        self.time = (self.time * (self.jobs - 1) + time) / self.jobs;
        self.body_len += (body_len as f64 - self.body_len) / f64::from(self.jobs);
    }

    /// `width` is the number of messages that the application takes at once.
    pub(super) fn messages_ahead(&self, width: usize, free_bytes: usize) -> usize {
        let turns = WORK_AHEAD.div_duration_f64(self.time) as usize;
        // The next answer arrives while the last one is still in the buffer.
        let fitting = (free_bytes as f64 / 2.0 / self.body_len) as usize;
        // A few short jobs say little about the next hundred.
        let measured = self.jobs as usize;
        turns.saturating_mul(width).min(fitting).min(measured)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn after(jobs: usize, time: Duration) -> Pace {
        let mut pace = Pace::default();
        (0..jobs).for_each(|_| pace.record(time, 1000));
        pace
    }

    #[test]
    fn only_short_jobs_are_fetched_ahead() {
        for (jobs, time, ahead) in [
            (0, MS, 0),
            (3, MS, 3),
            (1000, Duration::ZERO, 256),
            (1000, 4 * MS, 40),
            (1000, 11 * MS, 0),
        ] {
            assert_eq!(after(jobs, time).messages_ahead(20, 1 << 20), ahead);
        }
    }

    #[test]
    fn a_few_slow_jobs_end_the_fetching_ahead() {
        let mut pace = after(1000, Duration::ZERO);
        (0..3).for_each(|_| pace.record(1000 * MS, 1000));
        assert_eq!(pace.messages_ahead(20, 1 << 20), 0);
    }

    #[test]
    fn what_is_fetched_ahead_fits_into_the_budget() {
        let pace = after(1000, Duration::ZERO);
        assert_eq!(pace.messages_ahead(20, 10_000), 5);
        assert_eq!(pace.messages_ahead(20, 0), 0);
    }
}
