//! Keeps one topic from filling the disk, which would stop all others. The topic that holds most of a large log gets a
//! `log.bytes` by default, its *share of the disk*. That leaves a reserve for the other topics.

use super::Quotas;
use super::log_bytes::bytes_of_topic;

/// The reserve is this part of the log's capacity, which is the log's size and the room left for it.
const RESERVE_DIVISOR: i64 = 10;
/// The disk's free space falls by a whole log file at a time, and one file is allocated ahead. So the reserve has this
/// many files, if they take no more than a quarter of the capacity.
const RESERVED_FILES: i64 = 2;

pub(super) struct DiskShare {
    topic: String,
    bytes: i64,
}

#[derive(Clone, Copy)]
struct LogSpace {
    used: i64,
    /// What the log can add until the broker refuses all sends.
    room: i64,
    file_size: i64,
}

impl LogSpace {
    /// A log of one or two files is not to blame for a full disk.
    fn may_run_out(self) -> bool {
        self.used >= self.room && self.used >= RESERVED_FILES * self.file_size
    }

    /// `None` unless the topic holds most of the log.
    fn share_of(self, topic_bytes: i64) -> Option<i64> {
        let capacity = self.used.saturating_add(self.room);
        let reserve =
            (capacity / RESERVE_DIVISOR).max((RESERVED_FILES * self.file_size).min(capacity / 4));
        (topic_bytes > self.used / 2).then(|| (topic_bytes + self.room - reserve).max(1))
    }
}

impl Quotas {
    /// Measures the disk and the topics again. A slave does so too, because it may be master at any moment. Blocks on
    /// the disk.
    pub(crate) fn update_disk_share(&self) {
        let share = self.find_disk_share();
        *self.disk_share.write() = share;
    }

    fn find_disk_share(&self) -> Option<DiskShare> {
        let config = self.log.config();
        // Such a broker makes room by deleting the oldest messages, and refuses none.
        if config.store.clean_file_forcibly_enable {
            return None;
        }
        let log = self.store.log();
        let room = self.store.room_below_disk_limit()?;
        let space = LogSpace {
            used: log.max_offset().get() - log.min_offset().get().max(0),
            room: i64::try_from(room).ok()?,
            file_size: log.file_size(),
        };
        if !space.may_run_out() {
            return None;
        }
        let topics = self.log.tables().topics.names_where(|_| true).into_iter();
        let sizes = topics.map(|topic| (bytes_of_topic(&self.store, &topic), topic));
        let (estimate, topic) = sizes.max()?;
        let bytes = space.share_of(self.corrected_size(&topic, estimate))?;
        Some(DiskShare { topic, bytes })
    }

    /// `None` also while the disk is full. All sends are then refused, and for that reason.
    pub(super) fn disk_share_of(&self, topic: &str) -> Option<i64> {
        let share = self.disk_share.read();
        let bytes = share.as_ref().filter(|share| share.topic == topic)?.bytes;
        (!self.store.log_store().gate().is_disk_full()).then_some(bytes)
    }

    pub(super) fn topic_with_disk_share(&self) -> Option<String> {
        let share = self.disk_share.read();
        share.as_ref().map(|share| share.topic.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn space(used: i64, room: i64, file_size: i64) -> LogSpace {
        LogSpace {
            used,
            room,
            file_size,
        }
    }

    #[test]
    fn the_share_leaves_a_tenth_or_two_files_to_the_other_topics() {
        assert_eq!(space(600, 400, 1).share_of(500), Some(800));
        assert_eq!(space(600, 400, 80).share_of(500), Some(740));
        assert_eq!(space(600, 400, 300).share_of(500), Some(650));
        assert_eq!(space(950, 50, 1).share_of(500), Some(450));
        assert_eq!(space(950, 50, 1).share_of(475), None);
    }

    #[test]
    fn a_small_log_on_a_full_disk_limits_no_topic() {
        assert!(space(600, 400, 300).may_run_out());
        assert!(!space(400, 600, 1).may_run_out());
        assert!(!space(10, 0, 300).may_run_out());
    }
}
