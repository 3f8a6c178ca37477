//! Configuration keys of the archive.
//!
//! `fileReservedTime` is the retention time of the commit log, and the attribute `reserve.time` is that of one topic.

use minimq_archive::Location;
use minimq_common::config::ByteSize;

use super::BrokerConfig;

minimq_common::config_enum! {
    /// What to do when the disk fills up with messages that are not archived yet.
    pub enum WhenDiskFull {
        /// The messages stay, and sends are refused.
        Hold = "HOLD",
        /// The oldest unarchived messages are deleted, and sends continue.
        Drop = "DROP",
    }
}

minimq_common::config! {
    /// The keys of the archive.
    pub struct ArchiveKeys {
        /// Archive for topics whose `reserve.time` is longer than `fileReservedTime`: a folder, or `s3://BUCKET/PATH`.
        /// All members of a broker set must reach the same one. Several sets may share it.
        location: Option<String> = None, "archiveLocation";
        /// A topic's messages are copied to the archive in segments of this size. The master builds one at a time, in
        /// memory.
        segment_bytes: ByteSize = ByteSize::mib(64), "archiveSegmentBytes",
            mutable, range(ByteSize(1 << 12)..=ByteSize(1 << 30));
        /// A smaller segment is copied when its oldest message has this age, ms, or half of `fileReservedTime`.
        delay_ms: i64 = 21_600_000, "archiveDelayMillis", mutable, range(0..=31_536_000_000);
        /// Memory for archived messages that are being read. For full speed, allow 2 MiB for each queue that is read at
        /// once.
        cache_bytes: ByteSize = ByteSize::mib(64), "archiveCacheBytes", range(ByteSize(1 << 22)..=ByteSize(1 << 36));
        /// What happens if the archive fails until the disk is full. `HOLD` refuses sends and loses nothing. `DROP`
        /// deletes the oldest log files, with the messages that the archive lacks.
        when_disk_full: WhenDiskFull = WhenDiskFull::Hold, "archiveWhenDiskFull", mutable;
        /// Expired segments stay in the archive until a master has run for this long, ms. `mqadmin archive recover` can
        /// bring their messages back meanwhile. A purge does not wait.
        grace_ms: i64 = 86_400_000, "archiveGraceMillis", mutable, range(0..=31_536_000_000);
        /// Dead letters expire after at least this many hours, unless their topic has a `reserve.time`. With 0, they
        /// stay until they are replayed or discarded. Archived dead letters keep their time until a request sets
        /// another one above 0.
        dead_letter_hours: i64 = 0, "deadLetterReserveTime", mutable, range(0..=1_000_000);
    }
}

impl ArchiveKeys {
    /// `archiveLocation`, unless it is unset or empty.
    pub(crate) fn configured_location(&self) -> Option<&str> {
        let location = self.location.as_deref()?.trim();
        (!location.is_empty()).then_some(location)
    }
}

impl BrokerConfig {
    pub(crate) fn check_archive_keys(&self) -> Result<(), String> {
        if let Some(location) = self.archive.configured_location() {
            Location::parse(location).map_err(|error| format!("archiveLocation: {error}"))?;
        }
        Ok(())
    }

    /// Refuses a retention time above `fileReservedTime`, which a broker without an archive cannot provide. `what`
    /// names the setting in the error.
    pub(crate) fn check_retention_without_archive(
        &self,
        what: &str,
        hours: i64,
    ) -> Result<(), String> {
        let local = self.store.file_reserved_time;
        if hours <= local {
            return Ok(());
        }
        Err(format!(
            "{what} is {hours} hours, but this broker keeps its log for {local} (fileReservedTime) and has no archive: \
             set archiveLocation to a folder or to s3://BUCKET/PATH and restart the broker, or raise fileReservedTime"
        ))
    }
}
