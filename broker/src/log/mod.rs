//! The layer through which the broker writes to the commit log. It combines the store, the journal, and the waits for
//! fsync and replication. The journal is the only way to change the tables.

mod catch_up;
mod complete;
mod copies;
pub(crate) mod damage;
mod durable;
mod expiry_clock;
mod export;
pub(crate) mod exports;
mod freshness;
mod import;
pub(crate) mod journal;
mod maintenance;
mod old_files;
mod purged;
pub(crate) mod records;
pub(crate) mod scrub;
pub(crate) mod slaves;
mod standby;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64};

pub(crate) use catch_up::{CatalogCatchUp, Phase};
pub(crate) use complete::restore_from_exports;
pub(crate) use copies::DiskAllowance;
pub(crate) use durable::{Durability, DurabilityWait, PendingChange, WaitOutcome};
pub(crate) use expiry_clock::ExpiryClock;
use freshness::Freshness;
pub(crate) use import::import_files;
use journal::{Journal, StoreLog, Writer};
use minimq_common::clock::Clock;
use minimq_common::config::Config;
use minimq_protocol::refusal::RefusalKind;
use minimq_protocol::replication::standby::FENCED;
use minimq_store::{AppendError, Shut, Store};
pub(crate) use purged::is_target_topic_deleted;
use slaves::Slaves;

use crate::base::{Mutex, Refusal};
use crate::config::BrokerConfig;
use crate::state::Tables;

pub(crate) struct Log {
    config: Arc<Config<BrokerConfig>>,
    clock: Clock,
    store: Arc<Store>,
    slaves: Arc<Slaves>,
    pub(crate) journal: Journal<StoreLog>,
    pub(crate) catch_up: CatalogCatchUp,
    pub(crate) expiry_clock: Arc<ExpiryClock>,
    /// When a backup of this log last succeeded, in ms since 1970. It is 0 if none has since the broker started.
    pub(crate) last_backup_ms: AtomicI64,
    pub(crate) standby: standby::StandbyWatch,
    freshness: Mutex<Freshness>,
    /// Why the last tick of `maintenance` failed.
    tick_error: Mutex<Option<String>>,
    snapshot_requested: AtomicBool,
    /// The log from this offset on must be kept, because it is not archived yet. `i64::MAX` keeps nothing.
    archive_from: AtomicI64,
    slave_deletion_request: Mutex<Option<old_files::DeletionRequest>>,
}

impl Log {
    pub(crate) fn new(
        config: Arc<Config<BrokerConfig>>,
        clock: Clock,
        store: Arc<Store>,
        slaves: Arc<Slaves>,
        journal: Journal<StoreLog>,
    ) -> Self {
        // If the archive is in use, keep the whole log until the archiver reports its position.
        let archive_from = if journal.tables().archived.is_unused() {
            i64::MAX
        } else {
            0
        };
        let refusal_while_fenced = minimq_store::Refusal {
            path: config.get().store.store_path_root_dir.clone(),
            reason: FENCED.to_owned(),
            until_restart: false,
        };
        let is_fenced = journal.tables().catalog.is_fenced.clone();
        store.install_fence(is_fenced, refusal_while_fenced);
        Self {
            standby: standby::StandbyWatch::new(clock.clone()),
            expiry_clock: ExpiryClock::open(config.clone(), clock.clone(), store.clone(), &journal),
            config,
            clock,
            store,
            slaves,
            catch_up: CatalogCatchUp::new(journal.tables().catalog.clone()),
            journal,
            last_backup_ms: AtomicI64::new(0),
            freshness: Mutex::default(),
            tick_error: Mutex::default(),
            snapshot_requested: AtomicBool::new(false),
            archive_from: AtomicI64::new(archive_from),
            slave_deletion_request: Mutex::default(),
        }
    }

    pub(crate) fn tables(&self) -> &Tables {
        self.journal.tables()
    }

    pub(crate) fn config(&self) -> Arc<BrokerConfig> {
        self.config.to_arc()
    }

    pub(crate) fn end(&self) -> i64 {
        self.store.log().max_offset().get()
    }

    /// Locks the journal for a change that will be acknowledged to a client. Fails if the change could not become
    /// durable.
    pub(crate) fn writer(&self) -> Result<Writer<'_, StoreLog>, Refusal> {
        self.check_changes_allowed()?;
        self.journal.writer()
    }

    pub(crate) fn refuse_on_slave(&self) -> Result<(), Refusal> {
        if self.config.get().is_slave() {
            return Err(Refusal::error(
                "Can't modify topic or subscription group from slave broker, please execute it from master broker.",
            ).with_kind(RefusalKind::NotMaster));
        }
        Ok(())
    }

    pub(crate) fn fence_notice(&self) -> Option<String> {
        self.catch_up.is_fenced().then(|| FENCED.to_owned())
    }

    pub(crate) fn refuse_while_fenced(&self) -> Result<(), Refusal> {
        if self.catch_up.is_fenced() {
            return Err(Refusal::unavailable(RefusalKind::Fenced, FENCED));
        }
        Ok(())
    }

    /// Fails if a metadata change could not become durable, because this broker is a slave or has too few slaves. A
    /// full disk does not count, since space is reserved for the journal.
    pub(crate) fn check_changes_allowed(&self) -> Result<(), Refusal> {
        match self.store.log_store().gate().shut() {
            Some((Shut::Slave | Shut::FewCopies, why)) => Err(Refusal::from_append_error(
                &self.store,
                &AppendError::Refused(why),
            )),
            _ => Ok(()),
        }
    }

    pub(crate) fn check_accepts_messages(&self) -> Result<(), Refusal> {
        let gate = self.store.log_store().gate();
        gate.check()
            .map_err(|error| Refusal::from_append_error(&self.store, &error))
    }

    /// Whether this master may have lost the end of its log in a power cut, and has to copy that end back from its
    /// slaves before they may replicate from it.
    pub(crate) fn must_restore(&self) -> bool {
        slaves::must_restore(&self.config.get(), &self.store)
    }

    /// Whether this new master's consume queues may still lack messages that consumers have already read: it has to
    /// restore the end of its log, or has not dispatched all of it yet.
    pub(crate) fn awaits_messages(&self) -> bool {
        self.must_restore() || self.store.dispatcher().position().get() < self.slaves.end_at_start()
    }
}
