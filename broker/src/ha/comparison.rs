//! Compares the end of a slave's log with what its master sends, and finds out whose copy is damaged if they differ.

use std::sync::Arc;

use minimq_store::commit_log::scanner::{LogScanner, Step};
use minimq_store::internal::sound_len;
use minimq_store::{Store, StoreError};

use crate::log::records::read_bytes;

use super::blocking;
use super::copy::CopyError;
use super::range::{CopyStart, LogMismatch};

/// How far the comparison has got.
pub(super) enum Comparison {
    EqualSoFar,
    Disputed(Dispute),
    /// The slave keeps its log, from which the master can be repaired. The epochs show that it is the same log.
    MasterIsDamaged,
}

/// A record, or the end mark of a file, that is sound in the slave's log and differs in the master's.
pub(super) struct Dispute {
    start: i64,
    len: usize,
    /// The master's bytes from `start` on, as far as they have arrived.
    theirs: Vec<u8>,
}

impl Comparison {
    /// Takes the next bytes of both logs, from offset `at` on.
    pub(super) async fn advance(
        &mut self,
        store: &Arc<Store>,
        start: &CopyStart,
        at: i64,
        own: &[u8],
        mut theirs: &[u8],
    ) -> Result<(), CopyError> {
        if let Self::EqualSoFar = self {
            let differs_at = match start.compare(at, own, theirs) {
                Err(LogMismatch::Damaged(differs_at)) => differs_at,
                outcome => return Ok(outcome?),
            };
            let store = store.clone();
            let dispute = blocking(move || Dispute::at(&store, differs_at)).await?;
            *self = Self::Disputed(dispute.ok_or(LogMismatch::Damaged(differs_at))?);
            theirs = &theirs[(differs_at - at) as usize..];
        }
        let Self::Disputed(dispute) = self else {
            return Ok(());
        };
        dispute.theirs.extend_from_slice(theirs);
        let Some(record) = dispute.theirs.get(..dispute.len) else {
            return Ok(());
        };
        // No checksum covers the head and the properties. If both copies look sound, the master's counts.
        if sound_len(record, dispute.start, store.log().file_size()) > 0 {
            return Err(LogMismatch::Damaged(dispute.start).into());
        }
        tracing::error!(
            "the master's log is damaged at offset {}: this slave keeps its sound copy",
            dispute.start
        );
        *self = Self::MasterIsDamaged;
        Ok(())
    }
}

impl Dispute {
    /// For the first byte that differs; `None` if the slave's own record is damaged.
    fn at(store: &Store, differs_at: i64) -> Result<Option<Self>, StoreError> {
        let log = store.log();
        let mut scanner = LogScanner::over(log.clone(), differs_at - differs_at % log.file_size());
        let mut start = scanner.position();
        while scanner.position() <= differs_at {
            start = scanner.position();
            match scanner.step(log.max_offset().get())? {
                Step::Record(_) | Step::EndOfFile => {}
                Step::Damaged { size, .. } => scanner.seek(start + size as i64),
                Step::CaughtUp | Step::Nothing { .. } => return Ok(None),
            }
        }
        let own = read_bytes(store, start..scanner.position())?;
        let own = own.filter(|own| sound_len(own, start, log.file_size()) > 0);
        Ok(own.map(|own| Self {
            start,
            len: own.len(),
            theirs: own[..(differs_at - start) as usize].to_vec(),
        }))
    }
}
