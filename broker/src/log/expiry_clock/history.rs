//! The content of `clock.txt`: what a broker remembers about time across restarts.

use crate::state::{Correction, Corrections};

#[derive(Debug, Default)]
pub(super) struct ClockHistory {
    /// A recent reading of the wall clock, from which the next start computes the downtime.
    pub(super) last_seen_ms: i64,
    /// `Some` from the start of a step until the broker trusts the wall clock again.
    pub(super) step: Option<ClockStep>,
    /// The ranges of the commit log whose timestamps are too early, and by how much.
    pub(super) corrections: Corrections,
    /// The random id under which the journal lists this broker's corrections.
    pub(super) member_id: Option<i64>,
    pub(super) boot: Option<Boot>,
    /// The `fileReservedTime` with which the broker last ran. The next start uses it to recognise a deliberate change.
    pub(super) retention_hours: Option<i64>,
    /// An upper bound on when a queue lock was last renewed. Renewals are not in the commit log, so after a restart an
    /// unreplicated broker counts its locks as renewed at this time. `None` if no queue is locked.
    pub(super) locks_renewed_ms: Option<i64>,
}

/// One boot of the machine. If the broker restarts within the same boot, it can measure its downtime with the monotonic
/// clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Boot {
    pub(super) id: i64,
    /// The wall-clock time at which the monotonic clock was 0, as computed while the wall clock was trusted.
    pub(super) wall_ms: i64,
}

/// The steps of the wall clock since it was last trusted.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClockStep {
    /// The end of the log before the first step.
    pub(super) log_offset: i64,
    /// The sum of the steps, in which a forward step is positive. Records before `log_offset` look too old by this
    /// much.
    pub(super) total_ms: i64,
    /// The lowest value that the sum has had. Records from `log_offset` on may have been stored while the sum was that
    /// low, so they look too old by at most `total_ms - lowest_ms`.
    pub(super) lowest_ms: i64,
}

impl ClockHistory {
    pub(super) fn to_text(&self) -> String {
        let mut text = String::new();
        for Correction {
            offsets,
            behind_ms,
            latest_ms,
        } in &self.corrections.0
        {
            text += &format!(
                "correction {} {} {behind_ms} {latest_ms}\n",
                offsets.start, offsets.end
            );
        }
        if let Some(step) = self.step {
            text += &format!(
                "step {} {} {}\n",
                step.log_offset, step.total_ms, step.lowest_ms
            );
        }
        text.extend(self.member_id.map(|member| format!("member {member}\n")));
        text.extend(
            self.boot
                .map(|boot| format!("boot {} {}\n", boot.id, boot.wall_ms)),
        );
        text.extend(self.retention_hours.map(|hours| format!("hours {hours}\n")));
        // `parse` requires the `seen` line, and so detects a truncated file. New kinds of lines must come after it:
        // release 0.1.4 rejects unknown lines before `seen`, and ignores everything after it.
        text += &format!("seen {}\n", self.last_seen_ms);
        text.extend(
            self.locks_renewed_ms
                .map(|time_ms| format!("locks {time_ms}\n")),
        );
        text
    }

    pub(super) fn parse(bytes: &[u8]) -> Result<Self, String> {
        let mut history = Self::default();
        let mut is_complete = false;
        for line in String::from_utf8_lossy(bytes).lines() {
            let mut words = line.split(' ');
            let kind = words.next().unwrap_or_default();
            let numbers: Result<Vec<i64>, _> = words.map(str::parse).collect();
            match (kind, numbers.as_deref()) {
                ("correction", Ok(&[from, to, behind_ms, latest_ms])) => {
                    history.corrections.add(Correction {
                        offsets: from..to,
                        behind_ms,
                        latest_ms,
                    });
                }
                ("step", Ok(&[log_offset, total_ms, lowest_ms])) => {
                    history.step = Some(ClockStep {
                        log_offset,
                        total_ms,
                        lowest_ms,
                    });
                }
                ("member", Ok(&[member])) => history.member_id = Some(member),
                ("boot", Ok(&[id, wall_ms])) => history.boot = Some(Boot { id, wall_ms }),
                ("hours", Ok(&[hours])) => history.retention_hours = Some(hours),
                ("seen", Ok(&[seen_ms])) => {
                    history.last_seen_ms = seen_ms;
                    is_complete = true;
                }
                ("locks", Ok(&[time_ms])) => history.locks_renewed_ms = Some(time_ms),
                _ if is_complete => {}
                _ => return Err(format!("the line {line:?} is not valid")),
            }
        }
        if !is_complete {
            return Err("its last line is missing".to_owned());
        }
        Ok(history)
    }
}
