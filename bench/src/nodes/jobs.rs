//! Measures an acknowledging consumer on a backlog that outlasts each round.

use std::time::Duration;

use crate::measure::Report;

/// The first backlog, for each second of a round. Draining it shows how large the real one has to be.
const TRIAL_JOBS_A_SECOND: f64 = 7000.0;
/// A round may be this much faster than the one that has run out of jobs.
const HEADROOM: f64 = 1.5;

/// A log of jobs. Consuming removes none, so all rounds share one backlog.
pub(super) trait JobLog {
    /// Appends at least `count` jobs, and returns how many.
    fn append(&mut self, count: u64) -> anyhow::Result<u64>;

    /// Consumes as a new group from the start, for `time` or until all of `backlog` is done.
    fn work(&mut self, group: &str, backlog: u64, time: Duration) -> anyhow::Result<Report>;
}

/// A round that runs out of jobs is too short. It is repeated with a larger backlog.
pub(super) fn measure(
    log: &mut impl JobLog,
    rounds: u32,
    time: Duration,
) -> anyhow::Result<Vec<Report>> {
    let jobs_for = |rate: f64| (rate * time.as_secs_f64()).ceil() as u64;
    let mut backlog = log.append(jobs_for(TRIAL_JOBS_A_SECOND))?;
    let (mut reports, mut attempts) = (Vec::new(), 0);
    while reports.len() < rounds as usize {
        attempts += 1;
        // No round pays for writing the pages of the backlog.
        rustix::fs::sync();
        let report = log.work(&format!("workers-{attempts}"), backlog, time)?;
        if report.messages < backlog {
            reports.push(report);
        } else {
            backlog += log.append(
                jobs_for(report.rate() * HEADROOM)
                    .saturating_sub(backlog)
                    .max(1),
            )?;
        }
    }
    Ok(reports)
}
