//! The disk-usage thresholds at which retention deletes files or refuses messages (`DefaultMessageStore` of RocketMQ
//! 4.9.8).

use crate::config::StoreConfig;

/// The operator is warned this many percentage points before a threshold is reached.
const WARNING_MARGIN: u64 = 10;
/// A threshold that can never be exceeded.
const NO_LIMIT: u64 = 100;

/// Used part of the disks in percent; `None` if a folder does not exist.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskUse {
    /// The commit log's disk. If the log spans several disks, the one with the lowest usage.
    pub log: Option<u64>,
    /// The disk of the consume queues.
    pub queues: Option<u64>,
}

impl DiskUse {
    pub(super) fn highest(self) -> Option<u64> {
        self.log.max(self.queues)
    }
}

/// Thresholds in percent. An action starts when the usage is *above* its threshold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Watermarks {
    /// Above this, expired files are deleted at once, instead of only at the hours of `deleteWhen`.
    pub reclaim: u64,
    /// Above this, even unexpired files are deleted, if `cleanFileForciblyEnable` allows that.
    pub force: u64,
    /// Above this, new messages are refused.
    pub refuse: u64,
}

/// The actions that the current disk usage calls for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Verdict {
    /// Whether space is short, so that expired files must be deleted now.
    pub space: bool,
    /// Whether even unexpired files must be deleted.
    pub immediately: bool,
    /// The disk that is too full to accept messages.
    pub refuse: Option<Full>,
}

/// A disk that is too full, with its usage in percent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Full {
    Log(u64),
    Queues(u64),
}

impl Watermarks {
    /// Reads the thresholds from the configuration. As in RocketMQ, `reclaim` is clamped to 10 to 95 percent.
    #[must_use]
    pub fn of(config: &StoreConfig) -> Self {
        Self {
            reclaim: u64::from(config.disk_max_used_space_ratio.clamp(10, 95)),
            force: u64::from(config.disk_space_clean_forcibly_ratio),
            refuse: u64::from(config.disk_space_warning_level_ratio),
        }
    }

    /// Above this, unexpired files may be deleted.
    pub(super) fn early_deletion_threshold(&self) -> u64 {
        self.force.min(self.refuse)
    }

    pub(super) fn warning(&self, disks: DiskUse, may_delete_early: bool) -> Option<String> {
        let percent = disks.highest()?;
        let (limit, consequence) = if may_delete_early {
            (
                self.early_deletion_threshold(),
                "the oldest messages are deleted, even unread ones (cleanFileForciblyEnable)",
            )
        } else {
            (
                self.refuse,
                "new messages are refused (diskSpaceWarningLevelRatio)",
            )
        };
        (limit < NO_LIMIT && percent + WARNING_MARGIN > limit).then(|| {
            format!(
                "the disk is {percent} % full, and above {limit} % {consequence}: free space, enlarge the disk, or \
                 lower fileReservedTime"
            )
        })
    }

    #[must_use]
    pub fn judge(&self, disks: DiskUse) -> Verdict {
        let above = |percent: Option<u64>, threshold: u64| percent.is_some_and(|p| p > threshold);
        let any_above =
            |threshold: u64| above(disks.log, threshold) || above(disks.queues, threshold);
        // If a folder is missing, its usage is unknown. Like RocketMQ 4.9.8, delete expired files in that case.
        let missing = disks.log.is_none() || disks.queues.is_none();
        let refuse = match disks {
            DiskUse {
                log: Some(percent), ..
            } if percent > self.refuse => Some(Full::Log(percent)),
            DiskUse {
                queues: Some(percent),
                ..
            } if percent > self.refuse => Some(Full::Queues(percent)),
            _ => None,
        };
        Verdict {
            space: missing || any_above(self.reclaim),
            immediately: any_above(self.early_deletion_threshold()),
            refuse,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_comes_before_the_threshold_that_applies() {
        let marks = Watermarks::of(&StoreConfig::new("/s"));
        let at = |percent| DiskUse {
            log: Some(percent),
            queues: Some(1),
        };
        let may_delete_early = true;
        assert_eq!(marks.warning(at(75), may_delete_early), None);
        let warning = marks.warning(at(76), may_delete_early).unwrap();
        assert!(warning.contains("85 % the oldest"));
        let may_delete_early = false;
        assert_eq!(marks.warning(at(80), may_delete_early), None);
        let warning = marks.warning(at(81), may_delete_early).unwrap();
        assert!(warning.contains("90 % new"));
    }

    #[test]
    fn an_action_starts_above_its_threshold() {
        let marks = Watermarks::of(&StoreConfig::new("/s"));
        let judge = |log, queues| {
            let v = marks.judge(DiskUse {
                log: Some(log),
                queues: Some(queues),
            });
            (v.space, v.immediately, v.refuse)
        };
        // The default thresholds are 75 (`reclaim`), 85 (`force`) and 90 (`refuse`).
        assert_eq!(judge(75, 10), (false, false, None));
        assert_eq!(judge(76, 10), (true, false, None));
        assert_eq!(judge(85, 10), (true, false, None));
        assert_eq!(judge(86, 10), (true, true, None));
        assert_eq!(judge(90, 10), (true, true, None));
        assert_eq!(judge(91, 10), (true, true, Some(Full::Log(91))));
        assert_eq!(judge(10, 91), (true, true, Some(Full::Queues(91))));
        assert_eq!(judge(10, 80), (true, false, None));
        assert!(marks.judge(DiskUse::default()).space, "a missing folder");
    }
}
