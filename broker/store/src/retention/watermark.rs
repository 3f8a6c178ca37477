//! Decides what to do at which disk usage (`DefaultMessageStore` of RocketMQ 4.9.8). No I/O.

use crate::config::StoreConfig;

/// Used part of the disks in percent; `None` if a folder does not exist.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskUse {
    /// The log's disk. With several, the one with the most free space.
    pub log: Option<u64>,
    /// The disk of the consume queues.
    pub queues: Option<u64>,
}

/// Thresholds in percent. An action starts when the usage is *above* its threshold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Watermarks {
    /// Expired files are deleted at any hour.
    pub reclaim: u64,
    /// Files of any age are deleted.
    pub force: u64,
    /// Messages are refused.
    pub refuse: u64,
}

/// What must be done.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Verdict {
    /// Delete expired files now.
    pub space: bool,
    /// Delete files of any age.
    pub immediately: bool,
    /// The disk that is too full to accept messages.
    pub refuse: Option<Full>,
}

/// A disk that is too full, with its usage in percent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Full {
    /// The disks of the log.
    Log(u64),
    /// The disk of the consume queues.
    Queues(u64),
}

impl Watermarks {
    /// The thresholds of the settings, within RocketMQ's limits.
    #[must_use]
    pub fn of(config: &StoreConfig) -> Self {
        Self {
            reclaim: u64::from(config.disk_max_used_space_ratio.clamp(10, 95)),
            force: u64::from(config.disk_space_clean_forcibly_ratio),
            refuse: u64::from(config.disk_space_warning_level_ratio),
        }
    }

    /// Decides what must be done.
    #[must_use]
    pub fn judge(&self, disks: DiskUse) -> Verdict {
        let above = |percent: Option<u64>, mark: u64| percent.is_some_and(|p| p > mark);
        let any_above = |mark: u64| above(disks.log, mark) || above(disks.queues, mark);
        // If a folder is missing, its usage is unknown. 4.9.8 deletes expired files then.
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
            immediately: any_above(self.force.min(self.refuse)),
            refuse,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
