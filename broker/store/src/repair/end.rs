//! What a start needs to put back the end of a replicated log.

use crate::config::StoreRole;
use crate::error::StoreError;
use crate::store::Store;

/// An end of the log behind which a member may have acknowledged records. Damage to the last ones can look like an incomplete write,
/// or leave no trace at all.
#[derive(Clone, Copy, Debug)]
pub struct DoubtfulEnd {
    /// Its log offset.
    pub at: i64,
    /// The number of the epoch in which those records were written.
    pub epoch: i64,
}

impl DoubtfulEnd {
    /// The end that recovery has found, if it is doubtful, unless the store is known to lack messages anyway.
    #[must_use]
    pub fn of(store: &Store, role: StoreRole) -> Option<Self> {
        let log_store = store.log_store();
        let report = log_store.report();
        let epochs = log_store.epochs_before_start.as_ref()?;
        let at = report.end.get();
        let epoch = epochs.last_epoch(report.end.plus(1));
        let damage = log_store.damage();
        let lacks_messages = !epochs.intact || damage.lost_end().is_some();
        let is_possible = match &report.cut {
            // A cut that replication has asked for is no incomplete write.
            Some(_) => epochs.cut.is_none(),
            // A slave gets the rest from its master anyway.
            None => role == StoreRole::Master && !report.clean,
        };
        (is_possible && epoch > 0 && !lacks_messages).then_some(Self { at, epoch })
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
            log_store.update_epochs(|own| own.epochs.clone_from(&before.epochs))
        }
        _ => Ok(()),
    }
}
