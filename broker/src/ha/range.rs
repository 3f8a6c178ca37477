//! Decides, without I/O, from which offset a slave copies its master's commit log, and whether the slave's log is a
//! prefix of the master's. On each connection:
//!
//! 1. `CopyStart::by_range` or `by_epochs` chooses a start before the end of the slave's log, so that the master
//!    resends bytes that the slave already has. `by_epochs` also compares epochs, which only a mini-MQ master reports.
//! 2. `CopyStart::compare` checks the resent bytes against the slave's. If all are equal, the slave appends what
//!    follows.
//! 3. If they differ, the slave needs the *first* offset at which the logs differ, to truncate its log there. A
//!    difference near the start of the compared range may not be the first, so the result is `CompareMore`, and the
//!    slave tries again with a larger `compare_len`.

use std::path::PathBuf;

use minimq_store::{CommitLog, Epoch, MOST_EPOCHS, PhysicalOffset, common_point};

use super::frame::MasterLog;
use super::repair_sources::HEAD_LEN;

pub(super) const INITIAL_COMPARE_LEN: i64 = 64 * 1024;

/// The range of a log that is not deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LogBounds {
    pub(super) first: i64,
    pub(super) end: i64,
}

impl LogBounds {
    pub(super) fn of(log: &CommitLog) -> Self {
        let end = log.max_offset().get();
        let first = match log.min_offset().get() {
            // The log has no file yet.
            ..0 => end,
            first => first,
        };
        Self { first, end }
    }

    pub(super) fn is_empty(self) -> bool {
        self.end <= self.first
    }
}

/// Why a slave's log cannot be continued with its master's. In the error messages, "it" is the master.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum LogMismatch {
    /// The compared range starts at this offset. The logs differ so soon after it that they may differ before it too.
    #[error("its log differs from this slave's at offset {0}")]
    CompareMore(i64),
    /// Both logs are equal before this offset.
    #[error("its log differs from this slave's from offset {0} on")]
    Differs(i64),
    /// The bytes at this offset differ although the epochs show that one log is a copy of the other.
    #[error("its log or this slave's is damaged at offset {0}")]
    Damaged(i64),
    /// The epochs show that the master lost the end of its log.
    #[error("it lost its log from offset {0} on, which this slave still has")]
    Lost(i64),
    #[error(
        "it lacks the confirmed messages that this slave has from offset {at} on, as after a restore of its disk. This \
         slave keeps them, and copies nothing. If this lasts, choose what to lose: make this slave master with \
         `mqadmin broker elect {own_address} --force`, or move its store away and start it with an empty one"
    )]
    LacksConfirmed { at: i64, own_address: String },
    #[error(
        "its log differs from this slave's from offset {at} on. That concerns {len} bytes here, more than a crash can \
         explain: one of both may have the store of another broker set. Check storePathRootDir of both. If the \
         master's is right, keep this store if you need its messages, and start the slave with an empty one"
    )]
    DivergedTooFar { at: i64, len: i64 },
    #[error(
        "its log has nothing in common with this slave's: one of both may have the store of another broker set. Check \
         storePathRootDir of both. If the master's is right, keep this store if you need its messages, and start the \
         slave with an empty one"
    )]
    Unrelated,
    /// The logs differ at the master's first offset, and no common epoch shows whether they were equal before it.
    #[error(
        "its log begins at offset {0}, differs from this slave's from there on, and shares no epoch with it. Either \
         this slave has lost its file `epochs` or `checkpoint`, or one of both has the store of another broker set. \
         Check storePathRootDir of both. If the master's is right, keep this store if you need its messages, and start \
         the slave with an empty one"
    )]
    DiffersFromStart(i64),
    /// Has the folder of this slave's store.
    #[error(
        "it runs on an older store, whereas {} was restored or promoted. This broker keeps that store, and copies \
         nothing. To go on with it, stop the set, and move away the old data folders on all other machines of the set, \
         as in \"If old folders have stayed\" in docs/operate/back-up.md. To give it up instead, move it away",
        .0.display()
    )]
    Restored(PathBuf),
    #[error("its log begins at {first}, after the end of this slave's log, {end}")]
    Deleted { first: i64, end: i64 },
    #[error(
        "its log ends at {theirs}, before this slave's log begins ({first}): it may have lost its disk. Copy this \
         store to it before you do anything else, or start the slave with an empty one if nobody needs these messages"
    )]
    Emptied { theirs: i64, first: i64 },
}

/// Chooses the offset so that the slave gets up to `compare_len` bytes that it already has, and can compare them.
/// Offset 0 lets the master choose.
fn first_offset_to_request(
    local: LogBounds,
    master: LogBounds,
    compare_len: i64,
) -> Result<i64, LogMismatch> {
    // Avoid offset 0, because a RocketMQ master would then send only its last file. To copy a log from its very start,
    // the slave requests offset 1 and writes the first byte itself. That byte is the high byte of a record's length, so
    // it is always 0.
    let lowest = local.first.max(master.first).max(1);
    if local.end == 0 {
        return Ok(if master.end > 0 {
            master.first.max(1)
        } else {
            0
        });
    }
    if local.end < master.first {
        let first = master.first;
        let end = local.end;
        return Err(LogMismatch::Deleted { first, end });
    }
    if master.end <= local.first {
        let theirs = master.end;
        let first = local.first;
        return Err(LogMismatch::Emptied { theirs, first });
    }
    Ok((local.end.min(master.end) - compare_len).max(lowest))
}

pub(super) fn share_an_epoch(epochs: &[Epoch], master: &MasterLog) -> bool {
    epochs.iter().any(|epoch| master.epochs.contains(epoch))
}

/// Where a slave starts to copy on one connection, and how it judges a difference from its master's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct CopyStart {
    /// The slave's log when it connected.
    pub(super) local: LogBounds,
    /// The first offset to request. 0 lets the master choose.
    pub(super) from: i64,
    /// A difference counts as the first one between the logs only if it lies at least this many bytes after `from`.
    min_match_len: i64,
    /// Whether the epochs show that the slave's log is a copy of the master's.
    is_same_log: bool,
}

/// The offset up to which the logs are equal. `None` without a common epoch.
pub(super) fn common_prefix_end(
    local: LogBounds,
    epochs: &[Epoch],
    master: &MasterLog,
) -> Option<i64> {
    let (local_end, end) = (PhysicalOffset(local.end), PhysicalOffset(master.end));
    common_point((epochs, local_end), (&master.epochs, end)).map(PhysicalOffset::get)
}

impl CopyStart {
    /// For a RocketMQ 4.9.8 master, of whose log only the range is known.
    pub(super) fn by_range(
        local: LogBounds,
        master: LogBounds,
        compare_len: i64,
    ) -> Result<Self, LogMismatch> {
        let from = first_offset_to_request(local, master, compare_len)?;
        // The master's log starts with a record header (`HEAD_LEN` bytes), which identifies its record, so one equal
        // header shows that the logs match up to there. Elsewhere the range may start inside a message body. Bodies in
        // unrelated logs can be equal, so a longer match is required there.
        let min_match_len = if from == master.first {
            HEAD_LEN
        } else {
            compare_len / 2
        };
        Ok(Self {
            local,
            from,
            min_match_len,
            is_same_log: false,
        })
    }

    /// For a mini-MQ master. The epochs of both logs show whether the master lost the end of its log.
    pub(super) fn by_epochs(
        local: LogBounds,
        epochs: &[Epoch],
        master: &MasterLog,
        compare_len: i64,
    ) -> Result<Self, LogMismatch> {
        let first = master.first;
        let end = master.end;
        // If the slave's log ends at or before the start of the master's, there are no bytes to compare. Either the
        // slave has been offline for long, or the logs are unrelated and have no epoch in common. A master keeps only
        // its last `MOST_EPOCHS` epochs, though, so a full list may have lost the common one.
        let epochs_are_conclusive = !epochs.is_empty() && master.epochs.len() < MOST_EPOCHS;
        if !local.is_empty()
            && local.end <= first
            && epochs_are_conclusive
            && !share_an_epoch(epochs, master)
        {
            return Err(LogMismatch::Unrelated);
        }
        let start = Self::by_range(local, LogBounds { first, end }, compare_len)?;
        match common_prefix_end(local, epochs, master) {
            Some(point) if point < local.end => Err(LogMismatch::Lost(point)),
            Some(_) => Ok(Self {
                is_same_log: true,
                ..start
            }),
            // Without a common epoch, only the comparison of bytes decides.
            None => Ok(start),
        }
    }

    /// The bytes that the slave must write itself before those from the master: the log's first byte, if an empty slave
    /// starts at offset 1. See [`first_offset_to_request`].
    pub(super) fn implied_prefix(&self) -> &'static [u8] {
        if self.from == 1 && self.local.end == 0 {
            &[0]
        } else {
            &[]
        }
    }

    pub(super) fn compare(&self, at: i64, local: &[u8], master: &[u8]) -> Result<(), LogMismatch> {
        if local == master {
            return Ok(());
        }
        let equal_len = local.iter().zip(master).take_while(|(a, b)| a == b).count();
        let at = at + equal_len as i64;
        // A short match may be a coincidence, so the logs may also differ before the compared range, unless no lower
        // offset can be requested.
        let may_differ_earlier =
            at - self.from < self.min_match_len && self.from > self.local.first.max(1);
        if self.is_same_log {
            Err(LogMismatch::Damaged(at))
        } else if may_differ_earlier {
            Err(LogMismatch::CompareMore(self.from))
        } else {
            Err(LogMismatch::Differs(at))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(first: i64, end: i64) -> LogBounds {
        LogBounds { first, end }
    }

    #[test]
    fn a_slave_without_a_log_requests_the_whole_log() {
        let empty = range(0, 0);
        assert_eq!(
            first_offset_to_request(empty, range(0, 0), INITIAL_COMPARE_LEN),
            Ok(0)
        );
        assert_eq!(
            first_offset_to_request(empty, range(0, 5000), INITIAL_COMPARE_LEN),
            Ok(1)
        );
        assert_eq!(
            first_offset_to_request(empty, range(4096, 5000), INITIAL_COMPARE_LEN),
            Ok(4096)
        );
    }

    #[test]
    fn a_slave_with_a_log_first_requests_the_end_of_the_common_part() {
        for (local, theirs, from) in [
            (range(0, 100), range(0, 900), 90),
            (range(0, 900), range(0, 100), 90),
            (range(0, 5), range(0, 900), 1),
            (range(95, 100), range(0, 900), 95),
            (range(0, 100), range(95, 900), 95),
            (range(0, 100), range(100, 900), 100),
            (range(100, 100), range(0, 900), 100),
        ] {
            assert_eq!(
                first_offset_to_request(local, theirs, 10),
                Ok(from),
                "{local:?} {theirs:?}"
            );
        }
    }

    #[test]
    fn logs_without_a_common_part_are_a_mismatch() {
        let long_offline = first_offset_to_request(range(0, 100), range(200, 900), 10);
        assert_eq!(
            long_offline,
            Err(LogMismatch::Deleted {
                first: 200,
                end: 100
            })
        );
        for (local, theirs) in [(range(0, 100), range(0, 0)), (range(50, 100), range(0, 50))] {
            let emptied = first_offset_to_request(local, theirs, 10).unwrap_err();
            assert!(
                matches!(emptied, LogMismatch::Emptied { .. }),
                "{local:?} {theirs:?}"
            );
        }
    }

    #[test]
    fn a_slave_gives_up_its_log_only_for_a_master_of_its_own_set() {
        // An epoch's random `mark` distinguishes it from another set's epoch with the same number.
        let (same_set, other_set) = (7, 8);
        let epoch = |mark| Epoch {
            number: 1,
            start: PhysicalOffset(0),
            mark,
        };
        let master = MasterLog {
            features: Default::default(),
            journaling_role: None,
            first: 200,
            end: 900,
            newest_epoch: 1,
            epochs: vec![epoch(same_set)],
        };
        let start = |end, mark| CopyStart::by_epochs(range(0, end), &[epoch(mark)], &master, 10);
        assert!(matches!(
            start(100, same_set),
            Err(LogMismatch::Deleted { .. })
        ));
        assert_eq!(start(100, other_set), Err(LogMismatch::Unrelated));
        assert_eq!(start(200, other_set), Err(LogMismatch::Unrelated));
        assert!(
            start(0, other_set).is_ok(),
            "an empty slave has nothing to lose"
        );
    }

    #[test]
    fn a_difference_counts_as_the_first_only_after_enough_equal_bytes() {
        // The first 5 bytes are equal.
        let ours = b"same-ours";
        let theirs = b"same-its";
        let compare = |from, compare_len: i64, at| {
            let local = range(0, 1000);
            let begin = CopyStart {
                local,
                from,
                min_match_len: compare_len / 2,
                is_same_log: false,
            };
            assert_eq!(begin.compare(at, ours, ours), Ok(()));
            begin.compare(at, ours, theirs).unwrap_err()
        };
        assert_eq!(compare(900, 100, 900), LogMismatch::CompareMore(900));
        assert_eq!(compare(900, 100, 945), LogMismatch::Differs(950));
        assert_eq!(compare(1, 1600, 1), LogMismatch::Differs(6));
    }

    #[test]
    fn at_the_start_of_the_masters_log_the_head_of_a_record_is_enough() {
        let begin =
            CopyStart::by_range(range(0, 900), range(500, 2000), INITIAL_COMPARE_LEN).unwrap();
        let differ_after = |len| {
            let [ours, theirs] = [1, 2].map(|last| [vec![7; len], vec![last]].concat());
            begin.compare(500, &ours, &theirs).unwrap_err()
        };
        assert_eq!(differ_after(40), LogMismatch::CompareMore(500));
        assert_eq!(differ_after(100), LogMismatch::Differs(600));
    }
}
