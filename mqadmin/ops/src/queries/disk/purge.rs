//! Estimates when the disk space of a purged topic is reclaimed. All topics share the commit log's files, so a purge
//! deletes no file; the space is freed as the files expire.

use crate::connection::context::Context;
use crate::output::text;
use crate::queries::parse_properties;

pub struct ReclaimEstimate {
    /// The earliest time at which the commit log file with the newest purged message can expire.
    pub expires_ms: i64,
    retention_hours: i64,
    /// The hours of the day in which expired files are deleted.
    delete_when: String,
    file_bytes: u64,
}

/// `newest_ms` is the store time of the newest purged message. `None` if the broker's configuration cannot be read.
pub async fn estimate_reclaim(cx: &Context, addr: &str, newest_ms: i64) -> Option<ReclaimEstimate> {
    let mut config = parse_properties(&cx.admin.broker_config(addr).await.ok()?);
    let retention_hours: i64 = config.get("fileReservedTime")?.parse().ok()?;
    Some(ReclaimEstimate {
        expires_ms: newest_ms.saturating_add(retention_hours.saturating_mul(3_600_000)),
        retention_hours,
        delete_when: config.remove("deleteWhen")?,
        file_bytes: config.get("mappedFileSizeCommitLog")?.parse().ok()?,
    })
}

impl ReclaimEstimate {
    pub fn explanation(&self) -> String {
        format!(
            "The disk space comes back as the log's files expire, the last of it not before {}. All topics share these \
             files of {}. A file is deleted {} after it has filled up (fileReservedTime), in hour {} of the day \
             (deleteWhen) or when space is short.",
            text::time_or_na(self.expires_ms),
            text::size(self.file_bytes),
            text::hours(self.retention_hours),
            self.delete_when,
        )
    }
}
