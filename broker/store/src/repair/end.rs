//! What a start needs to put back the end of a replicated log.

use crate::error::StoreError;
use crate::recovery::scan::CUT_HERE;
use crate::store::Store;

/// A last record that recovery has cut off as incomplete. A damaged record that was acknowledged can look the same.
#[derive(Clone, Copy, Debug)]
pub struct IncompleteWrite {
    /// Its log offset.
    pub at: i64,
    /// The number of the epoch in which it was written.
    pub epoch: i64,
}

impl IncompleteWrite {
    /// The one that this start has found, unless the store is known to lack messages anyway.
    #[must_use]
    pub fn of(store: &Store) -> Option<Self> {
        let log_store = store.log_store();
        let cut = log_store.report().cut.as_ref()?;
        let epochs = log_store.epochs_before_start.as_ref()?;
        let at = cut.at.get();
        let epoch = epochs.last_epoch(cut.at.plus(1));
        let unrepaired = log_store.unrepaired.parts();
        let lacks_messages = !epochs.intact || unrepaired.iter().any(|part| part.start >= at);
        (epoch > 0 && !lacks_messages && cut.reason != CUT_HERE).then_some(Self { at, epoch })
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
