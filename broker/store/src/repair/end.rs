//! Helps a restarted broker restore the end of its commit log from another member of its broker set (a master and its
//! slaves). An *epoch* is a range of the log that one master wrote; replicas compare epochs to find where their logs
//! diverge.

use crate::config::StoreRole;
use crate::error::StoreError;
use crate::store::Store;

/// A recovered end of the log after which another member may hold acknowledged records. Corruption of the last records
/// can look like an incomplete write, or leave no trace at all.
#[derive(Clone, Copy, Debug)]
pub struct DoubtfulEnd {
    /// The log offset of the recovered end.
    pub at: i64,
    /// The number of the epoch to which any lost records belong.
    pub epoch: i64,
}

impl DoubtfulEnd {
    /// Returns the end that recovery has found, if records may be missing after it. `None` also if the store is already
    /// known to lack messages.
    #[must_use]
    pub fn of(store: &Store, role: StoreRole) -> Option<Self> {
        let log_store = store.log_store();
        let report = log_store.report();
        let epochs = log_store.epochs_before_start.as_ref()?;
        let at = report.end.get();
        // The epoch that contains the first byte after the end; 0 if there is none.
        let epoch = epochs.last_epoch(report.end.plus(1));
        let damage = log_store.damage();
        let lacks_messages = !epochs.intact || damage.lost_end().is_some();
        // `report.cut` is set if recovery has truncated data, and `epochs.cut` if replication requested a truncation.
        let may_have_lost_records = match &report.cut {
            // A truncation that replication has requested is not a sign of an incomplete write.
            Some(_) => epochs.cut.is_none(),
            // A slave gets the rest from its master anyway.
            None => role == StoreRole::Master && !report.clean,
        };
        (may_have_lost_records && epoch > 0 && !lacks_messages).then_some(Self { at, epoch })
    }
}

/// Undoes the epoch that a master's start has begun, if nothing was appended in it. The store must be closed next.
///
/// Records that are put back at the end of the log would otherwise fall into that epoch. A slave would then take its own copies of
/// them for messages that the master has lost, and remove them.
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
