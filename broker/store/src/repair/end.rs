//! Helps a restarted broker restore the end of its commit log from another member of its broker set.

use crate::config::StoreRole;
use crate::error::StoreError;
use crate::store::Store;

/// A recovered end of the log, after which acknowledged records may be missing. Recovery cannot be sure, because damage
/// of the last records can look like an incomplete write, or leave no trace at all. Another member may still have those
/// records.
#[derive(Clone, Copy, Debug)]
pub struct DoubtfulEnd {
    /// The log offset of the recovered end.
    pub at: i64,
    /// The number of the epoch to which any lost records belong.
    pub epoch: i64,
}

impl DoubtfulEnd {
    /// Returns `None` if no record can be missing after the recovered end, or if the store is already known to be
    /// incomplete.
    #[must_use]
    pub fn of(store: &Store, role: StoreRole) -> Option<Self> {
        let log_store = store.log_store();
        let report = log_store.report();
        let epochs = log_store.epochs_before_start.as_ref()?;
        let at = report.end.get();
        // The epoch that contains the first byte after the end; 0 if there is none.
        let epoch = epochs.last_epoch(report.end.plus(1));
        let damage = log_store.damage();
        // Either a crash may have dropped unflushed pages (`!intact`), or the loss of the log's end is already
        // recorded.
        let is_known_incomplete = !epochs.intact || damage.lost_end().is_some();
        let is_truncation_scheduled = epochs.cut.is_some();
        let may_have_lost_records = match &report.cut {
            // The truncation may have lost records, unless it was scheduled to match a master's log.
            Some(_) => !is_truncation_scheduled,
            // Nothing was truncated, but an unclean shutdown may have lost records without a trace. That matters only
            // on a master: a slave fetches missing records from its master anyway.
            None => role == StoreRole::Master && !report.clean,
        };
        (may_have_lost_records && epoch > 0 && !is_known_incomplete).then_some(Self { at, epoch })
    }
}

/// Removes the epoch that a master has begun at startup, if nothing was appended in it. The caller must then close the
/// store.
///
/// If the epoch stayed, records that a repair restores at the end of the log would belong to the new epoch, while a
/// slave has the same records in the old epoch. The slave would conclude that the logs diverge, and truncate its
/// copies.
///
/// # Errors
/// When the file `epochs` cannot be written.
pub fn undo_unused_epoch(store: &Store) -> Result<(), StoreError> {
    let log_store = store.log_store();
    let is_unused = store.log().max_offset() == log_store.report().end;
    match &log_store.epochs_before_start {
        Some(before) if is_unused => {
            log_store.update_epochs(|content| content.epochs.clone_from(&before.epochs))
        }
        _ => Ok(()),
    }
}
