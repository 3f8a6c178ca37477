//! Decides whether the wall clock can be trusted for expiring messages. Does no I/O.
//!
//! A message's age is the wall clock minus its timestamp, so a clock that jumps a week ahead would expire a week of
//! messages early. There are two defences:
//!
//! - After a step, expiry is suspended until the step is undone, or until the clock has kept its new time for a
//!   *probation* period. Further jumps in that time count as part of the same step. A clock that is ahead of the name
//!   servers (*skew*) suspends expiry too.
//! - Once expiry resumes, a correction keeps the jump from making messages look older. The correction says that the
//!   timestamps in a range of the log may be up to `behind_ms` too early, and that all those messages were stored by
//!   `latest_ms`.
//!
//! The wall clock is compared with three sources of time, each of which covers a case that the others miss. The
//! monotonic clock reveals a jump, but only within one boot of the machine. The name servers reveal a clock that was
//! wrong from the boot on. The log's timestamps reveal to a slave that its master's clock went back.

use std::collections::BTreeMap;
use std::fmt;

use minimq_common::clock::ClockReading;

use crate::state::{AgeCalculator, Correction, Corrections, ExpiryEdit};

use super::history::{Boot, ClockHistory, ClockStep};

const MINUTE_MS: i64 = 60_000;
pub(super) const HOUR_MS: i64 = 60 * MINUTE_MS;
const DAY_MS: i64 = 24 * HOUR_MS;
/// Smaller steps and skews are ignored, since retention is measured in whole hours.
const TOLERANCE_MS: i64 = 5 * MINUTE_MS;
/// A clock that stays at its new time for this long is trusted again.
const PROBATION_MS: i64 = HOUR_MS;
/// After a downtime longer than this, expiry waits until a name server has answered.
const SHORT_DOWNTIME_MS: i64 = 2 * HOUR_MS;
/// A longer downtime is implausible, and counts as a step even if the name servers agree, since their clocks may be
/// wrong too.
const MAX_DOWNTIME_MS: i64 = 60 * DAY_MS;
/// A name server's time is discarded once it is this much older than the newest answer of any name server.
const MAX_SILENCE_MS: i64 = 10 * MINUTE_MS;

/// The clocks and the end of the log at one moment.
#[derive(Clone, Copy, Default)]
pub(super) struct Sample {
    pub(super) clock: ClockReading,
    pub(super) log_end: i64,
    /// The store time of the last record.
    pub(super) stored_ms: i64,
}

/// Why expiry is suspended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Suspension {
    Stepped { by_ms: i64 },
    AheadOfNameServers { by_ms: i64 },
    AwaitsNameServer,
}

impl fmt::Display for Suspension {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rounded = |ms: i64| match ms.saturating_abs() as f64 / HOUR_MS as f64 {
            hours @ 48.0.. => format!("{:.0} days", hours / 24.0),
            hours @ 2.0.. => format!("{hours:.0} hours"),
            hours => format!("{:.0} minutes", hours * 60.0),
        };
        out.write_str("expiry is suspended: ")?;
        match *self {
            Self::Stepped { by_ms } => write!(
                out,
                "the wall clock has jumped {} by {}. Check it. Expiry resumes when the jump is undone, or after an \
                 hour if the name servers have the same time",
                if by_ms < 0 { "back" } else { "forward" },
                rounded(by_ms)
            ),
            Self::AheadOfNameServers { by_ms } => write!(
                out,
                "the wall clock is {} ahead of the name servers. Synchronise the clocks",
                rounded(by_ms)
            ),
            Self::AwaitsNameServer => out.write_str(
                "no name server has confirmed the wall clock since the start. Check namesrvAddr",
            ),
        }
    }
}

pub(super) struct ClockMonitor {
    pub(super) history: ClockHistory,
    last_sample: Sample,
    /// On the monotonic clock.
    probation_end_ms: i64,
    /// The wall clock of each name server, with this broker's monotonic clock at its answer.
    name_servers: BTreeMap<String, ClockReading>,
    awaits_name_server: bool,
    highest_stored_ms: i64,
    /// Whether the last record is dated before earlier ones.
    is_backdated: bool,
    boot_id: Option<i64>,
    /// The correction for a downtime that neither the monotonic clock nor a name server has confirmed.
    downtime_correction: Option<Correction>,
    /// The log offset at which this broker's last journal record with corrections ends.
    pub(super) recorded_end: i64,
}

impl ClockMonitor {
    pub(super) fn new(
        history: Option<ClockHistory>,
        now: Sample,
        has_name_servers: bool,
        boot_id: Option<i64>,
    ) -> Self {
        let downtime_ms = history
            .as_ref()
            .map(|history| now.clock.wall_ms.saturating_sub(history.last_seen_ms));
        // Without a saved history, estimate the downtime from the last record's timestamp.
        let estimated_downtime_ms = downtime_ms.unwrap_or(now.clock.wall_ms - now.stored_ms);
        let mut monitor = Self {
            history: history.unwrap_or_else(|| ClockHistory {
                last_seen_ms: now.clock.wall_ms,
                ..ClockHistory::default()
            }),
            last_sample: now,
            probation_end_ms: 0,
            name_servers: BTreeMap::new(),
            awaits_name_server: has_name_servers
                && now.log_end > 0
                && estimated_downtime_ms > SHORT_DOWNTIME_MS,
            highest_stored_ms: now.stored_ms,
            is_backdated: false,
            boot_id,
            downtime_correction: None,
            recorded_end: 0,
        };
        if let Some(downtime_ms) = downtime_ms {
            monitor.record_downtime(downtime_ms, now);
        }
        monitor
    }

    /// Classifies the wall-clock time that has passed since the last run as a step, as real downtime, or as unconfirmed
    /// downtime. Unconfirmed downtime adds nothing to the age of messages until a name server confirms it.
    fn record_downtime(&mut self, downtime_ms: i64, now: Sample) {
        // Count the downtime as a step if it is implausible. Also do so if a step was still unresolved, because the
        // clock may have been set right while the broker was stopped.
        if self.history.step.is_some() || !(-TOLERANCE_MS..=MAX_DOWNTIME_MS).contains(&downtime_ms)
        {
            self.record_step(downtime_ms, now.clock);
        } else if let Some(boot) = self.same_boot() {
            // The machine has not rebooted. So the wall time at which the monotonic clock was 0 differs from the saved
            // one only if the wall clock has jumped.
            let step_ms = (now.clock.wall_ms - now.clock.monotonic_ms).saturating_sub(boot.wall_ms);
            if step_ms > TOLERANCE_MS {
                self.record_step(step_ms, now.clock);
            }
        } else if downtime_ms > SHORT_DOWNTIME_MS {
            // After a reboot, a long downtime cannot be told from a clock jump, so add a correction for it.
            //
            // An earlier run may have stopped before it trusted its clock, and left a correction for a downtime that
            // also began at `seen_ms`. The new correction includes that time, so it replaces the old one.
            let seen_ms = self.history.last_seen_ms;
            let corrections = &mut self.history.corrections;
            corrections
                .0
                .pop_if(|last| last.latest_ms.saturating_sub(last.behind_ms) == seen_ms);
            let correction = Correction {
                offsets: 0..now.log_end,
                behind_ms: downtime_ms,
                latest_ms: now.clock.wall_ms,
            };
            corrections.add(correction.clone());
            self.downtime_correction = Some(correction);
        }
    }

    /// Called when a name server on another machine has sent its time. If the clocks agree, the downtime was real, and
    /// its correction is removed.
    pub(super) fn confirm_downtime(&mut self, now: ClockReading) {
        if self.skew_ms(now).is_none()
            && let Some(downtime) = self.downtime_correction.take()
        {
            let corrections = &mut self.history.corrections.0;
            corrections.retain(|other| {
                other.offsets != downtime.offsets || other.behind_ms != downtime.behind_ms
            });
        }
    }

    fn same_boot(&self) -> Option<Boot> {
        self.history
            .boot
            .filter(|boot| Some(boot.id) == self.boot_id)
    }

    /// Saves the wall time at which the monotonic clock was 0, so that a restart within this boot can detect a step.
    fn record_boot(&mut self, now: ClockReading) {
        let wall_ms = self
            .latest_known_time_ms(now)
            .saturating_sub(now.monotonic_ms);
        // Ignore a small drift, because each change rewrites the history file.
        if self
            .same_boot()
            .is_none_or(|boot| boot.wall_ms.abs_diff(wall_ms) > MINUTE_MS as u64)
        {
            self.history.boot = self.boot_id.map(|id| Boot { id, wall_ms });
        }
    }

    /// The wall clock, or the time of the name servers if they are ahead of it beyond the tolerance.
    fn latest_known_time_ms(&self, now: ClockReading) -> i64 {
        let negative_skew_ms = self.skew_ms(now).unwrap_or(0).min(0);
        now.wall_ms.saturating_sub(negative_skew_ms)
    }

    /// The journal edit that records this broker's corrections. `None` if the journal is up to date.
    pub(super) fn pending_edit(
        &mut self,
        mut recorded_by_broker: BTreeMap<i64, Corrections>,
    ) -> Option<ExpiryEdit> {
        let ClockHistory {
            corrections,
            member_id,
            ..
        } = &mut self.history;
        let recorded = member_id
            .and_then(|member| recorded_by_broker.remove(&member))
            .unwrap_or_default();
        // Avoid a loop: while the clock is behind, the record of a correction itself extends that correction, which
        // would need yet another record.
        let is_caused_by_own_record = self.is_backdated
            && self.last_sample.log_end == self.recorded_end
            && recorded.0.len() == corrections.0.len();
        (recorded != *corrections && !is_caused_by_own_record).then(|| ExpiryEdit::Corrections {
            broker_id: *member_id.get_or_insert_with(|| fastrand::i64(0..)),
            corrections: corrections.clone(),
        })
    }

    pub(super) fn observe(&mut self, now: Sample) -> Result<AgeCalculator, Suspension> {
        let step_ms = ahead_ms(now.clock, self.last_sample.clock);
        if step_ms.abs() > TOLERANCE_MS {
            self.record_step(step_ms, now.clock);
        }
        self.check_store_timestamps(now);
        self.resolve_step(now);
        self.last_sample = now;
        let suspension = self.suspension();
        // The next start counts all time since `last_seen_ms` as downtime. That field is refreshed hourly, except:
        //
        // - During a step: every minute, because the next start adds that downtime to the step.
        // - During other suspensions: never, so that a restart does not trust a doubtful time.
        let save_period_ms = match (self.history.step, suspension) {
            (Some(_), _) => Some(MINUTE_MS),
            (None, Some(_)) => None,
            (None, None) => Some(HOUR_MS),
        };
        let unsaved_ms = now.clock.wall_ms.saturating_sub(self.history.last_seen_ms);
        if save_period_ms.is_some_and(|period_ms| !(0..period_ms).contains(&unsaved_ms)) {
            self.history.last_seen_ms = now.clock.wall_ms;
        }
        if suspension.is_none() {
            self.record_boot(now.clock);
        }
        match suspension {
            Some(suspension) => Err(suspension),
            None => Ok(AgeCalculator {
                now_ms: now.clock.wall_ms,
                corrections: self.history.corrections.clone(),
            }),
        }
    }

    /// `wall_ms` is `None` for name servers of RocketMQ and of earlier releases, which send no time.
    pub(super) fn record_name_server_time(
        &mut self,
        server: &str,
        wall_ms: Option<i64>,
        monotonic_ms: i64,
    ) {
        self.awaits_name_server = false;
        self.name_servers
            .retain(|_, answer| monotonic_ms - answer.monotonic_ms < MAX_SILENCE_MS);
        if let Some(wall_ms) = wall_ms {
            self.name_servers.insert(
                server.to_owned(),
                ClockReading {
                    wall_ms,
                    monotonic_ms,
                },
            );
        }
    }

    fn suspension(&self) -> Option<Suspension> {
        match (self.history.step, self.skew_ms(self.last_sample.clock)) {
            (Some(step), _) => Some(Suspension::Stepped {
                by_ms: step.total_ms,
            }),
            // Only a clock that is ahead would expire messages early.
            (None, Some(by_ms @ 1..)) => Some(Suspension::AheadOfNameServers { by_ms }),
            _ => self
                .awaits_name_server
                .then_some(Suspension::AwaitsNameServer),
        }
    }

    /// How far a reading is ahead of the median of the name servers; `None` if within the tolerance.
    fn skew_ms(&self, clock: ClockReading) -> Option<i64> {
        let mut skews = Vec::from_iter(
            self.name_servers
                .values()
                .map(|server_clock| ahead_ms(clock, *server_clock)),
        );
        skews.sort_unstable();
        skews
            .get(skews.len() / 2)
            .copied()
            .filter(|skew_ms| skew_ms.saturating_abs() > TOLERANCE_MS)
    }

    /// Adds a jump to the unresolved step, and restarts its probation. A jump that brings the clock into agreement with
    /// the name servers needs no probation.
    fn record_step(&mut self, by_ms: i64, clock: ClockReading) {
        let step = self.history.step.get_or_insert(ClockStep {
            log_offset: self.last_sample.log_end,
            total_ms: 0,
            lowest_ms: 0,
        });
        step.total_ms = step.total_ms.saturating_add(by_ms);
        step.lowest_ms = step.lowest_ms.min(step.total_ms);
        self.history.last_seen_ms = clock.wall_ms;
        let sets_clock_right =
            self.skew_ms(self.last_sample.clock).is_some() && self.skew_ms(clock).is_none();
        self.probation_end_ms =
            clock.monotonic_ms + if sets_clock_right { 0 } else { PROBATION_MS };
    }

    /// Trusts the clock again once the step is undone or its probation has passed. The clock can still be wrong, so
    /// corrections keep the step from adding to the age of any message.
    fn resolve_step(&mut self, now: Sample) {
        let has_passed_probation =
            now.clock.monotonic_ms >= self.probation_end_ms && self.skew_ms(now.clock).is_none();
        let is_over = |step: &mut ClockStep| {
            has_passed_probation || step.total_ms.saturating_abs() <= TOLERANCE_MS
        };
        let Some(step) = self.history.step.take_if(is_over) else {
            return;
        };
        let latest_ms = now.clock.wall_ms;
        let corrections = &mut self.history.corrections;
        // No message was stored later than the time that is now trusted.
        for earlier in &mut corrections.0 {
            earlier.latest_ms = earlier.latest_ms.min(latest_ms);
        }
        // Records from before the first jump now seem too old by the sum of all jumps. Records written since then seem
        // too old by at most the clock's rise from its lowest point. For example, after jumps of -3 h and +5 h, the
        // older records seem 2 h too old, and the newer ones up to 5 h.
        for (offsets, behind_ms) in [
            (0..step.log_offset, step.total_ms),
            (
                step.log_offset..now.log_end,
                step.total_ms.saturating_sub(step.lowest_ms),
            ),
        ] {
            if behind_ms > TOLERANCE_MS {
                corrections.add(Correction {
                    offsets,
                    behind_ms,
                    latest_ms,
                });
            }
        }
    }

    /// Adds a correction when store timestamps go backwards, which means that the master's clock is behind. This works
    /// on slaves too, since they see the master's timestamps.
    fn check_store_timestamps(&mut self, now: Sample) {
        let latest_ms = self.latest_known_time_ms(now.clock);
        // Cap at the current time, or one record from the future would make all later records seem backdated.
        self.highest_stored_ms = self.highest_stored_ms.max(now.stored_ms).min(latest_ms);
        if now.log_end <= self.last_sample.log_end {
            return;
        }
        let behind_ms = latest_ms.saturating_sub(now.stored_ms);
        let is_backdated = now.stored_ms < self.highest_stored_ms - TOLERANCE_MS;
        let corrections = &mut self.history.corrections;
        match corrections.0.last_mut() {
            // The previous sample was backdated: extend its correction over the new records.
            Some(ongoing) if self.is_backdated => {
                ongoing.offsets.end = now.log_end;
                ongoing.behind_ms = ongoing.behind_ms.max(behind_ms);
                ongoing.latest_ms = ongoing.latest_ms.max(latest_ms);
            }
            _ if is_backdated => corrections.add(Correction {
                offsets: self.last_sample.log_end..now.log_end,
                behind_ms,
                latest_ms,
            }),
            _ => {}
        }
        self.is_backdated = is_backdated;
    }
}

/// How far the wall clock is ahead of the time predicted from `earlier` and the monotonic clock.
fn ahead_ms(now: ClockReading, earlier: ClockReading) -> i64 {
    now.wall_ms
        .saturating_sub(earlier.wall_ms)
        .saturating_sub(now.monotonic_ms - earlier.monotonic_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    const WITH_NAME_SERVERS: bool = true;
    const WITHOUT_NAME_SERVERS: bool = false;
    const FIRST_RECORD: std::ops::Range<i64> = 0..1;
    /// The age of `FIRST_RECORD` before the clock jumps. A jump must not add to it.
    const AGE_ON_DAY_0_MS: i64 = 7;

    fn on_day(day: i64) -> Sample {
        Sample {
            clock: ClockReading {
                wall_ms: day * DAY_MS,
                monotonic_ms: 0,
            },
            log_end: 100,
            stored_ms: 0,
        }
    }

    fn first_start(now: Sample, has_name_servers: bool) -> ClockMonitor {
        let (history, boot_id) = (None, None);
        ClockMonitor::new(history, now, has_name_servers, boot_id)
    }

    fn restart(monitor: &ClockMonitor, now: Sample) -> ClockMonitor {
        let boot_id = None;
        ClockMonitor::new(
            Some(ClockHistory::parse(monitor.history.to_text().as_bytes()).unwrap()),
            now,
            WITH_NAME_SERVERS,
            boot_id,
        )
    }

    #[test]
    fn after_a_long_stop_most_name_servers_must_confirm_the_clock() {
        let now = on_day(30);
        let mut monitor = first_start(on_day(0), WITH_NAME_SERVERS);
        for _ in 0..2 {
            monitor = restart(&monitor, now);
            assert_eq!(
                monitor.observe(now).err(),
                Some(Suspension::AwaitsNameServer)
            );
        }
        monitor.record_name_server_time("a", Some(0), 0);
        monitor.record_name_server_time("b", Some(30 * DAY_MS), 0);
        assert_eq!(
            monitor.observe(now).err(),
            Some(Suspension::AheadOfNameServers { by_ms: 30 * DAY_MS })
        );
        // This has no effect while the clock is ahead.
        monitor.confirm_downtime(now.clock);
        monitor.record_name_server_time("c", Some(30 * DAY_MS), 0);
        assert_eq!(
            monitor
                .observe(now)
                .unwrap()
                .age_ms(FIRST_RECORD, -AGE_ON_DAY_0_MS),
            AGE_ON_DAY_0_MS,
            "the downtime is still unconfirmed, because the name servers may share this machine's clock"
        );
        monitor.confirm_downtime(now.clock);
        assert_eq!(
            monitor.observe(now).unwrap().age_ms(FIRST_RECORD, 0),
            30 * DAY_MS
        );
    }

    #[test]
    fn a_reboot_with_a_later_clock_is_no_age_without_a_name_server() {
        let (history, boot_id) = (None, Some(1));
        let mut monitor = ClockMonitor::new(history, on_day(0), WITHOUT_NAME_SERVERS, boot_id);
        for (day, boot_id) in [(0, 1), (30, 2), (30, 2), (40, 3)] {
            let history = ClockHistory::parse(monitor.history.to_text().as_bytes()).ok();
            monitor = ClockMonitor::new(history, on_day(day), WITHOUT_NAME_SERVERS, Some(boot_id));
            assert_eq!(
                monitor
                    .observe(on_day(day))
                    .unwrap()
                    .age_ms(FIRST_RECORD, -AGE_ON_DAY_0_MS),
                AGE_ON_DAY_0_MS
            );
        }
    }

    #[test]
    fn a_step_to_the_time_of_the_name_servers_is_trusted_at_once_and_is_no_age() {
        let mut monitor = first_start(on_day(0), WITH_NAME_SERVERS);
        monitor.record_name_server_time("a", Some(900 * DAY_MS), 0);
        assert_eq!(
            monitor
                .observe(on_day(900))
                .unwrap()
                .age_ms(FIRST_RECORD, -AGE_ON_DAY_0_MS),
            AGE_ON_DAY_0_MS
        );
    }

    #[test]
    fn a_record_from_the_future_does_not_make_later_ones_younger() {
        let mut now = Sample {
            stored_ms: 900 * DAY_MS,
            ..on_day(0)
        };
        let mut monitor = first_start(now, WITHOUT_NAME_SERVERS);
        assert!(monitor.observe(now).is_ok());
        now.clock = ClockReading {
            wall_ms: DAY_MS,
            monotonic_ms: DAY_MS,
        };
        now.log_end += 1;
        now.stored_ms = 0;
        assert!(monitor.observe(now).unwrap().corrections.is_empty());
    }

    #[test]
    fn many_steps_take_little_room_and_are_no_age() {
        let mut monitor = first_start(on_day(0), WITHOUT_NAME_SERVERS);
        // The clock jumps a day ahead in each odd hour, and has passed its probation in the next even hour.
        for hour in 1..=400 {
            let mut now = on_day((hour + 1) / 2);
            now.clock.wall_ms += hour * HOUR_MS;
            now.clock.monotonic_ms += hour * HOUR_MS;
            let age_ms = monitor
                .observe(now)
                .ok()
                .map(|ages| ages.age_ms(FIRST_RECORD, 0));
            assert_eq!(age_ms, (hour % 2 == 0).then_some(hour * HOUR_MS));
        }
        assert!(monitor.history.corrections.0.len() < 100);
    }
}
