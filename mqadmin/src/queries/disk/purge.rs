//! When the space of purged messages comes back. All topics share the log's files, so a purge deletes none of them.

use crate::connection::context::Context;
use crate::output::text;
use crate::queries::pairs;

pub(crate) struct SpaceReturn {
    /// When a log file that ends with the newest purged message expires.
    pub(crate) expires_ms: i64,
    retention_hours: i64,
    /// The hours of the day in which expired files are deleted.
    delete_when: String,
    file_bytes: u64,
}

/// `newest_ms`: when the newest purged message was stored. `None` if the broker does not tell its settings.
pub(crate) async fn space_after_purge(
    cx: &Context,
    addr: &str,
    newest_ms: i64,
) -> Option<SpaceReturn> {
    let mut config = pairs(&cx.admin.broker_config(addr).await.ok()?);
    let retention_hours: i64 = config.get("fileReservedTime")?.parse().ok()?;
    Some(SpaceReturn {
        expires_ms: newest_ms.saturating_add(retention_hours.saturating_mul(3_600_000)),
        retention_hours,
        delete_when: config.remove("deleteWhen")?,
        file_bytes: config.get("mappedFileSizeCommitLog")?.parse().ok()?,
    })
}

impl SpaceReturn {
    pub(crate) fn sentence(&self) -> String {
        format!(
            "The disk space comes back as the log's files expire, the last of it not before {}. All topics share these files of {}. \
             A file is deleted {} after it has filled up (fileReservedTime), in hour {} of the day (deleteWhen) or when space is short.",
            text::time_or_na(self.expires_ms),
            text::size(self.file_bytes),
            text::hours(self.retention_hours),
            self.delete_when,
        )
    }
}
