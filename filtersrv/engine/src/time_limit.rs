//! Enforces the time limit of a filter. Only the filter's own CPU time counts, so that a filter does not fail just
//! because the machine is busy.
//!
//! Wasmtime pauses a call for a *check* after a given number of ticks, which measure wall-clock time. The check reads
//! the thread's CPU time, and grants more ticks if the call has time left. A call that finishes before its first check
//! never reads the clock.

use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

use crate::ticker::TICK;

fn thread_cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    let (seconds, nanos) = (u64::try_from(time.tv_sec), u32::try_from(time.tv_nsec));
    Duration::new(seconds.unwrap_or(0), nanos.unwrap_or(0))
}

/// The number of ticks after which `time` has certainly passed. One is added because the current tick may end at once.
pub(crate) fn ticks(time: Duration) -> u64 {
    (time.as_micros().div_ceil(TICK.as_micros()) as u64).saturating_add(1)
}

/// Applies a time limit to each of a series of calls on one thread.
#[derive(Debug)]
pub(crate) struct TimeLimit {
    limit: Duration,
    /// The current call may use this multiple of `limit`. The host raises it as the filter reads a large body.
    pub(crate) multiplier: u32,
    limit_ticks: u64,
    /// When `begin` ran, which may be several calls ago.
    started_at: Instant,
    /// The thread's CPU time at `begin`, plus the time that `exclude` has measured since.
    cpu_at_start: Duration,
    /// By its next check, the current call will have run at least this long in wall-clock time.
    min_call_duration: Duration,
    /// The thread's CPU time at the current call's first `check`.
    cpu_at_first_check: Option<Duration>,
}

impl TimeLimit {
    pub(crate) fn begin(limit: Duration) -> Self {
        Self {
            limit,
            multiplier: 1,
            limit_ticks: ticks(limit),
            started_at: Instant::now(),
            cpu_at_start: thread_cpu_time(),
            min_call_duration: limit,
            cpu_at_first_check: None,
        }
    }

    /// Returns the number of ticks after which `check` must be called.
    pub(crate) fn begin_call(&mut self) -> u64 {
        (self.min_call_duration, self.multiplier) = (self.limit, 1);
        self.cpu_at_first_check = None;
        self.limit_ticks
    }

    pub(crate) fn allowed(&self) -> Duration {
        self.limit.saturating_mul(self.multiplier)
    }

    /// Returns how many more ticks the call may have, or `None` if it has used up its time.
    pub(crate) fn check(&mut self) -> Option<u64> {
        self.remaining_ticks(self.started_at.elapsed(), thread_cpu_time())
    }

    /// Runs host-side `work` without charging its CPU time to the filter.
    pub(crate) fn exclude<T>(&mut self, work: impl FnOnce() -> T) -> T {
        let before = thread_cpu_time();
        let result = work();
        self.discount(thread_cpu_time().saturating_sub(before));
        result
    }

    fn discount(&mut self, time: Duration) {
        self.cpu_at_start += time;
        if let Some(cpu_at_first_check) = &mut self.cpu_at_first_check {
            *cpu_at_first_check += time;
        }
    }

    /// Like `check`, with the clock readings as arguments. The call's CPU usage must be estimated, because the CPU time
    /// is not read when a call begins. The estimate is a lower bound, so that no filter is stopped too early. It is the
    /// larger of:
    ///
    /// - the CPU time since `begin`, minus the most that earlier calls can have used;
    /// - the CPU time since this call's first check.
    ///
    /// For example, the limit is 10 ms, and a call is first checked 50 ms after `begin`. It has run for at least 10 ms,
    /// so earlier calls have used at most 40. If the thread has used 47 ms of CPU time, this call has used at least 7
    /// ms, and gets about 3 ms more. On a busy machine the first bound may stay at 0, but the second keeps growing, so
    /// an endless call is still stopped.
    fn remaining_ticks(&mut self, elapsed: Duration, cpu_now: Duration) -> Option<u64> {
        // The CPU time of earlier calls is unknown, but cannot exceed the wall-clock time before this call began.
        let max_cpu_of_earlier_calls = elapsed.saturating_sub(self.min_call_duration);
        let cpu_since_start = cpu_now.saturating_sub(self.cpu_at_start);
        let cpu_at_first_check = *self.cpu_at_first_check.get_or_insert(cpu_now);
        let used = cpu_since_start
            .saturating_sub(max_cpu_of_earlier_calls)
            .max(cpu_now.saturating_sub(cpu_at_first_check));
        // Treat up to half a tick as nothing left, since the CPU clock and the ticks do not agree exactly.
        let left = self.allowed().saturating_sub(used).saturating_sub(TICK / 2);
        if left.is_zero() {
            return None;
        }
        self.min_call_duration += left;
        Some(ticks(left))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// A limit of 10 ms that began at a CPU time of 100 ms. The tests call `remaining_ticks` with the wall-clock time
    /// since then, and the thread's CPU time.
    fn limit() -> TimeLimit {
        TimeLimit {
            limit: ms(10),
            multiplier: 1,
            limit_ticks: ticks(ms(10)),
            started_at: Instant::now(),
            cpu_at_start: ms(100),
            min_call_duration: ms(10),
            cpu_at_first_check: None,
        }
    }

    #[test]
    fn on_a_free_processor_the_first_look_is_the_last() {
        assert_eq!(limit().remaining_ticks(ms(10), ms(110)), None);
        // Earlier calls have taken 40 ms.
        assert_eq!(limit().remaining_ticks(ms(50), ms(150)), None);
    }

    #[test]
    fn time_that_others_had_is_granted() {
        let mut time = limit();
        // 30 ms have passed, and the thread ran for 4 ms of them. Earlier calls may have used those, so the call
        // gets its whole limit again, which is 11 ticks.
        assert_eq!(time.remaining_ticks(ms(30), ms(104)), Some(11));
        // The call has used 7 ms since its first check.
        assert_eq!(
            time.remaining_ticks(ms(60), ms(111)),
            Some(ticks(ms(3) - TICK / 2))
        );
        assert_eq!(time.remaining_ticks(ms(70), ms(114)), None);
    }

    #[test]
    fn work_of_the_server_does_not_count_before_or_after_the_first_look() {
        let mut time = limit();
        time.discount(ms(30));
        assert_eq!(time.remaining_ticks(ms(31), ms(131)), Some(11));
        time.discount(ms(30));
        assert_eq!(
            time.remaining_ticks(ms(65), ms(165)),
            Some(ticks(ms(6) - TICK / 2))
        );
        assert_eq!(time.remaining_ticks(ms(71), ms(171)), None);
    }

    #[test]
    fn an_endless_call_has_twice_the_limit_at_most() {
        let mut time = limit();
        let (mut wall, mut cpu_now) = (ms(40), ms(110));
        let mut checks = 0;
        // The call gets a third of the processor.
        while time.remaining_ticks(wall, cpu_now).is_some() {
            wall += ms(3);
            cpu_now += ms(1);
            checks += 1;
        }
        assert!(cpu_now <= ms(120), "{cpu_now:?}");
        assert!(checks <= 11);
    }
}
