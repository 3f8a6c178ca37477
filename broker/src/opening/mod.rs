//! Opens the store and builds the tables. If the journal has gaps, or the log of a member of a set has any other damage,
//! the first of these that applies is done:
//!
//! 1. The damaged records are copied from another member of the set (`copies`).
//! 2. If an operator has accepted their loss (`repair`), the broker goes on with what is left. So it does if they are only
//!    messages, and no member has them.
//! 3. A broker that may become a slave starts, and waits for another member.
//! 4. The start is refused.

mod copies;
mod repair;
mod unlisted;

use std::sync::Arc;

use minimq_store::damage::DamageList;
use minimq_store::internal::{self, Patch};
use minimq_store::{RecoveryProgress, Store, StoreConfig, StoreError};
use tokio::runtime::Handle;

use crate::base::{Environment, Peers, StartError};
use crate::config::BrokerConfig;
use crate::ha::{RepairSources, RoleFiles};
use crate::log::damage::awaiting_repair_message;
use crate::log::exports::Exports;
use crate::log::journal::{Gap, GapCause, Journal, StoreLog};
use crate::log::{complete_from_exports, import_files};
use crate::selector::registered::{RegisteredFilters, StoredBefore};
use crate::state::Tables;

#[cfg(test)]
pub(crate) use repair::repair_in;
pub use repair::repair_journal;

/// How many gaps a refusal names.
const NAMED: usize = 5;

/// An open store with its tables.
pub(crate) struct Opened {
    pub(crate) store: Arc<Store>,
    pub(crate) journal: Journal<StoreLog>,
}

/// What opening needs. It waits for the disk and for other brokers, so it runs on a blocking thread of the runtime.
pub(crate) struct Opener<'a> {
    pub(crate) keys: &'a BrokerConfig,
    pub(crate) store_config: StoreConfig,
    pub(crate) environment: &'a Environment,
    pub(crate) peers: &'a dyn Peers,
    pub(crate) progress: &'a mut dyn FnMut(RecoveryProgress),
}

impl Opener<'_> {
    /// Opens the store for a broker that starts.
    pub(crate) fn open(&mut self) -> Result<Opened, StartError> {
        let opened = self.open_mended()?;
        self.leave_end_to_replication(&opened)?;
        let keys = self.keys;
        let journal = &opened.journal;
        let gaps = opened.journal.gaps();
        let may_follow = keys.is_slave() || keys.store.enable_controller_mode;
        // The refusal for a gap says more, so it comes first.
        if let Some(part) = opened.damage().first_unrepaired()
            && (gaps.is_empty() || journal.log().are_accepted(&gaps))
        {
            if !may_follow {
                opened.close()?;
                return Err(StartError::Setting(awaiting_repair_message(&part)));
            }
            tracing::error!("{}", awaiting_repair_message(&part));
        }
        if gaps.is_empty() {
            import_files(journal, keys, self.environment.clock.now_ms())?;
        } else if journal.log().are_accepted(&gaps) {
            for line in opened.salvage()? {
                tracing::error!("{line}");
            }
            unlisted::assume_archived(keys, &opened.store, journal.tables());
        } else if may_follow && of_later_release(&gaps).is_none() {
            tracing::error!("{}", gaps[0].operator_message());
        } else {
            let refusal = self.refusal(&opened);
            opened.close()?;
            return Err(refusal);
        }
        // Not earlier, because the tables have to be built around the damage.
        if opened.store.log_store().epochs().is_some() {
            opened.damage().let_readers_wait();
        }
        Ok(opened)
    }

    /// Opens the store, and repairs what it can.
    fn open_mended(&mut self) -> Result<Opened, StartError> {
        let mut opened = self.open_once()?;
        if let Some(patch) = self.copy_of_doubtful_end(&opened.store) {
            opened = self.reopen_with(opened, &[patch])?;
        }
        self.copy_damaged_parts(opened)
    }

    fn members<'s>(&'s self, store: &'s Store) -> RepairSources<'s> {
        let last_master = RoleFiles::last_master_in(&self.keys.store.store_path_root_dir);
        let members = RepairSources::find(self.keys, self.peers, store, None, last_master);
        Handle::current().block_on(members)
    }

    fn reopen_with(&mut self, opened: Opened, patches: &[Patch]) -> Result<Opened, StartError> {
        opened.close()?;
        internal::mend(&self.store_config, &self.environment.disk, patches)?;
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

    fn open_once(&mut self) -> Result<Opened, StartError> {
        let keys = self.keys;
        let clock = &self.environment.clock;
        let store = Arc::new(self.open_store()?);
        let root = &keys.store.store_path_root_dir;
        let stored_before = StoredBefore {
            newest_ms: store.dispatcher().store_timestamp(),
            file_is_newer: store.log_store().report().clean,
        };
        let filters = RegisteredFilters::load(root, keys, clock.now_ms(), stored_before)?;
        let log = StoreLog::new(store.clone(), clock.clone(), Exports::open(root)?, root)?;
        let journal = Journal::open(log, Tables::empty(filters.into()))?;
        if !journal.is_source_of_tables() && journal.log().exports.are_all_exported()? {
            journal.expect_snapshot();
        }
        Ok(Opened { store, journal })
    }

    /// Why the broker does not start with the gaps of its journal, and what helps.
    fn refusal(&self, opened: &Opened) -> StartError {
        let gaps = opened.journal.gaps();
        if let Some(gap) = of_later_release(&gaps) {
            return StartError::Setting(format!(
                "{gap}. Start the store with the release that wrote it"
            ));
        }
        let mut named: Vec<String> = gaps
            .iter()
            .take(NAMED)
            .map(|gap| opened.journal.describe(gap))
            .collect();
        named.extend(
            (gaps.len() > NAMED)
                .then(|| format!("{} more records are damaged", gaps.len() - NAMED)),
        );
        StartError::Setting(format!(
            "{}. No other broker of {} has sent a sound copy. If there is one, start it first. Otherwise run `mqbroker --repair-journal \
             --set storePathRootDir={} --set mappedFileSizeCommitLog={}`, with this broker's other options if it has any: it keeps \
             what the other records say, and lists what is lost",
            named.join(". Also, "),
            self.keys.broker.broker_name,
            self.keys.store.store_path_root_dir.display(),
            opened.store.log().file_size()
        ))
    }
}

impl Opened {
    fn damage(&self) -> &DamageList {
        self.store.log_store().damage()
    }

    /// Goes on with the readable records and the exported files. Returns what is lost and what was restored, line by line.
    fn salvage(&self) -> Result<Vec<String>, StartError> {
        let mut lines = self.journal.salvage()?;
        lines.extend(complete_from_exports(&self.journal)?);
        Ok(lines)
    }

    /// After a crash the store is not marked as clean, so that the next start still knows of the crash.
    fn close(self) -> Result<(), StoreError> {
        internal::undo_unused_epoch(&self.store)?;
        if self.store.log_store().report().clean {
            self.store.close()
        } else {
            self.store.flush_queues()
        }
    }
}

fn of_later_release(gaps: &[Gap]) -> Option<&Gap> {
    gaps.iter().find(|gap| gap.cause == GapCause::LaterRelease)
}
