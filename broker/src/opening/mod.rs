//! Opens the store at startup, and rebuilds the tables from the journal.
//!
//! Two kinds of damage can get in the way. With a gap in the journal, the tables may be wrong. A *damaged range* is any
//! unreadable part of the log, whether it held journal records or messages. For gaps, and for the damaged ranges of a
//! replicated log, the first applicable step is taken:
//!
//! 1. The damaged records are copied from another member of the set (`copies`).
//! 2. The broker continues without them. Messages are given up if no member has a copy, but the loss of journal records
//!    must be accepted by an operator (`repair`).
//! 3. A broker that may become a slave starts, and waits for another member.
//! 4. Startup fails.

mod copies;
mod repair;
mod unlisted;

use std::sync::Arc;

use minimq_store::damage::DamageList;
use minimq_store::patch::{Patch, apply_patches};
use minimq_store::repair::end::undo_unused_epoch;
use minimq_store::{RecoveryProgress, Store, StoreConfig, StoreError};
#[cfg(test)]
pub(crate) use repair::repair_in;
pub use repair::repair_journal;
use tokio::runtime::Handle;

use crate::base::{Environment, Peers, StartError};
use crate::config::BrokerConfig;
use crate::ha::{RepairSources, RoleFiles};
use crate::log::damage::awaiting_repair_message;
use crate::log::exports::Exports;
use crate::log::journal::{Gap, GapCause, Journal, StoreLog};
use crate::log::{import_files, restore_from_exports};
use crate::selector::registered::RegisteredFilters;
use crate::state::Tables;

const MAX_LISTED_GAPS: usize = 5;

pub(crate) struct Opened {
    pub(crate) store: Arc<Store>,
    pub(crate) journal: Journal<StoreLog>,
}

/// Opens a store. Its methods block on the disk and on other brokers, so they must run on a blocking thread of the
/// runtime.
pub(crate) struct Opener<'a> {
    pub(crate) config: &'a BrokerConfig,
    pub(crate) store_config: StoreConfig,
    pub(crate) environment: &'a Environment,
    pub(crate) peers: &'a dyn Peers,
    pub(crate) progress: &'a mut dyn FnMut(RecoveryProgress),
}

impl Opener<'_> {
    pub(crate) fn open(&mut self) -> Result<Opened, StartError> {
        let opened = self.open_and_repair()?;
        self.leave_truncated_tail_to_replication(&opened)?;
        let config = self.config;
        let journal = &opened.journal;
        let gaps = opened.journal.gaps();
        let may_become_slave = config.is_slave() || config.store.enable_controller_mode;
        // While a damaged range awaits a copy, this broker must not be master: new messages would take the queue
        // offsets of the missing ones. If the journal has gaps that no operator has accepted, the gaps are reported
        // below instead, because their error is more helpful.
        if let Some(damaged_range) = opened.damaged_ranges().first_unrepaired()
            && (gaps.is_empty() || journal.log().are_accepted(&gaps))
        {
            if !may_become_slave {
                opened.close()?;
                return Err(StartError::Setting(awaiting_repair_message(&damaged_range)));
            }
            tracing::error!("{}", awaiting_repair_message(&damaged_range));
        }
        if gaps.is_empty() {
            // Import any JSON files that this broker did not export itself, such as those of RocketMQ or an operator.
            import_files(journal, config, self.environment.clock.now_ms())?;
        } else if journal.log().are_accepted(&gaps) {
            for line in opened.salvage()? {
                tracing::error!("{line}");
            }
            // The lost records may have listed uploads to the archive. Assume that the archive has all messages that
            // have left the commit log, so that consumers do not skip them.
            unlisted::extend_archived_ranges(config, &opened.store, journal.tables());
        } else if may_become_slave && gap_from_later_release(&gaps).is_none() {
            // Start anyway: another member may supply the records later.
            tracing::error!("{}", gaps[0].operator_message());
        } else {
            let refusal = self.gap_error(&opened);
            opened.close()?;
            return Err(refusal);
        }
        // A log with epochs is replicated, so another member may yet repair it. Make readers wait for that repair
        // instead of skipping damaged records. This comes last, because rebuilding the tables has to skip those
        // records.
        if opened.store.log_store().epochs().is_some() {
            opened.damaged_ranges().let_readers_wait();
        }
        Ok(opened)
    }

    fn open_and_repair(&mut self) -> Result<Opened, StartError> {
        let mut opened = self.open_once()?;
        if let Some(patch) = self.patch_for_suspect_tail(&opened.store) {
            opened = self.reopen_with(opened, &[patch])?;
        }
        self.repair_from_members(opened)
    }

    fn repair_sources<'s>(&'s self, store: &'s Store) -> RepairSources<'s> {
        let last_master = RoleFiles::last_master_in(&self.config.store.store_path_root_dir);
        let local_address = None;
        let finding =
            RepairSources::find(self.config, self.peers, store, local_address, last_master);
        Handle::current().block_on(finding)
    }

    fn reopen_with(&mut self, opened: Opened, patches: &[Patch]) -> Result<Opened, StartError> {
        opened.close()?;
        apply_patches(&self.store_config, &self.environment.disk, patches)?;
        self.open_once()
    }

    fn open_store(&mut self) -> Result<Store, StoreError> {
        Store::open_on(
            &self.store_config,
            self.environment.disk.clone(),
            self.environment.store_clock(),
            &mut *self.progress,
        )
    }

    /// Opens the store and replays its journal, without any repair.
    fn open_once(&mut self) -> Result<Opened, StartError> {
        let config = self.config;
        let clock = &self.environment.clock;
        let store = Arc::new(self.open_store()?);
        let root = &config.store.store_path_root_dir;
        let newest_ms = store.dispatcher().store_timestamp();
        let filters = RegisteredFilters::load(root, config, clock.now_ms(), newest_ms)?;
        let log = StoreLog::new(store.clone(), clock.clone(), Exports::open(root)?, root)?;
        let journal = Journal::open(log, Tables::empty(filters.into()))?;
        // Finding no journal is normal in a new store, or in one from RocketMQ. But if the JSON files are exports, this
        // store once had a journal, and its snapshot may have been deleted with old log files.
        if !journal.is_source_of_tables() && journal.log().exports.are_all_exported()? {
            journal.record_gap_if_snapshot_deleted();
        }
        Ok(Opened { store, journal })
    }

    fn gap_error(&self, opened: &Opened) -> StartError {
        let gaps = opened.journal.gaps();
        if let Some(gap) = gap_from_later_release(&gaps) {
            return StartError::Setting(format!(
                "{gap}. Start the store with the release that wrote it"
            ));
        }
        let mut descriptions: Vec<String> = gaps
            .iter()
            .take(MAX_LISTED_GAPS)
            .map(|gap| opened.journal.describe(gap))
            .collect();
        descriptions.extend(
            (gaps.len() > MAX_LISTED_GAPS)
                .then(|| format!("{} more records are damaged", gaps.len() - MAX_LISTED_GAPS)),
        );
        StartError::Setting(format!(
            "{}. No other broker of {} has sent a sound copy. If there is one, start it first. Otherwise run `mqbroker \
             --repair-journal --set storePathRootDir={} --set mappedFileSizeCommitLog={}`, with this broker's other \
             options if it has any: it keeps what the other records say, and lists what is lost",
            descriptions.join(". Also, "),
            self.config.broker.broker_name,
            self.config.store.store_path_root_dir.display(),
            opened.store.log().file_size()
        ))
    }
}

impl Opened {
    fn damaged_ranges(&self) -> &DamageList {
        self.store.log_store().damage()
    }

    /// Builds the tables from the readable journal records and the exports. Returns report lines on what was lost and
    /// restored.
    fn salvage(&self) -> Result<Vec<String>, StartError> {
        let mut lines = self.journal.salvage()?;
        lines.extend(restore_from_exports(&self.journal)?);
        Ok(lines)
    }

    /// Closes the store. If it was recovered from a crash, it is not marked as clean, so that the next start still
    /// knows of the crash.
    fn close(self) -> Result<(), StoreError> {
        // Opening as a master has begun a new epoch at the end of the log. Undo that, because a repair may append older
        // records there, which must not count as part of the new epoch.
        undo_unused_epoch(&self.store)?;
        if self.store.log_store().report().clean {
            self.store.close()
        } else {
            self.store.flush_queues()
        }
    }
}

/// A gap that is not caused by damage, but by a record that only a later release can read.
fn gap_from_later_release(gaps: &[Gap]) -> Option<&Gap> {
    gaps.iter().find(|gap| gap.cause == GapCause::LaterRelease)
}
