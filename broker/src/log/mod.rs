//! The one way into the log: the store, the journal, and the waits for the disk and for slaves.
//!
//! | module | what |
//! |---|---|
//! | `records` | single records |
//! | `exports` | the files in `config/`, in RocketMQ's form |
//! | `journal` | builds the tables from the log, and is the only way to change them |
//! | `slaves` | the connected slaves, and the changes that wait for them |
//! | `durable` | when a change may be answered |
//! | `catch_up` | whether the tables have caught up with the cluster's catalog |
//! | `copies` | appends copies of waiting messages |
//! | `damage` | what is refused while a damaged part waits for a copy |
//! | `keeper` | the work on the journal that no request asks for |
//! | `expiry_clock` | the time by which messages expire |
//! | `old_files` | which log files this broker or a slave would delete |
//! | `scrub` | the pace and the findings of the store's scrub |
//! | `import`, `complete`, `export` | read the tables from their files, and write them there |

mod catch_up;
mod complete;
mod copies;
pub(crate) mod damage;
mod durable;
mod expiry_clock;
mod export;
pub(crate) mod exports;
mod import;
pub(crate) mod journal;
mod keeper;
mod old_files;
mod purged;
pub(crate) mod records;
pub(crate) mod scrub;
pub(crate) mod slaves;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64};

use minimq_common::clock::Clock;
use minimq_common::config::Config;
use minimq_protocol::refusal::RefusalKind;
use minimq_store::{AppendError, Shut, Store};

use crate::base::{Mutex, Refusal};
use crate::config::BrokerConfig;
use crate::state::Tables;

use journal::{Journal, StoreLog, Writer};
use slaves::Slaves;

pub(crate) use catch_up::{CatchUp, Phase};
pub(crate) use complete::complete_from_exports;
pub(crate) use copies::CopyRoom;
pub(crate) use durable::{Awaited, Durability, PendingChange, Waited};
pub(crate) use expiry_clock::ExpiryClock;
pub(crate) use import::take_files;
pub(crate) use purged::is_topic_deleted;

/// The log of a running broker.
pub(crate) struct Log {
    config: Arc<Config<BrokerConfig>>,
    clock: Clock,
    store: Arc<Store>,
    slaves: Arc<Slaves>,
    pub(crate) journal: Journal<StoreLog>,
    pub(crate) catch_up: CatchUp,
    pub(crate) expiry_clock: Arc<ExpiryClock>,
    /// When a backup of this log last succeeded, in ms since 1970. It is 0 if none has since the start.
    pub(crate) last_backup_ms: AtomicI64,
    /// Why the journal's last tick has failed.
    trouble: Mutex<Option<String>>,
    /// A slave has asked for a snapshot.
    snapshot_wanted: AtomicBool,
    /// The archive needs the log from this offset on.
    archive_from: AtomicI64,
    slave_request: Mutex<Option<old_files::SlaveRequest>>,
}

impl Log {
    pub(crate) fn new(
        config: Arc<Config<BrokerConfig>>,
        clock: Clock,
        store: Arc<Store>,
        slaves: Arc<Slaves>,
        journal: Journal<StoreLog>,
    ) -> Self {
        let archive_from = if journal.tables().archived.is_unused() {
            i64::MAX
        } else {
            0
        };
        Self {
            expiry_clock: ExpiryClock::open(config.clone(), clock.clone(), store.clone(), &journal),
            config,
            clock,
            store,
            slaves,
            catch_up: CatchUp::new(journal.tables().catalog.clone()),
            journal,
            last_backup_ms: AtomicI64::new(0),
            trouble: Mutex::default(),
            snapshot_wanted: AtomicBool::new(false),
            archive_from: AtomicI64::new(archive_from),
            slave_request: Mutex::default(),
        }
    }

    pub(crate) fn tables(&self) -> &Tables {
        self.journal.tables()
    }

    /// The settings as they are now.
    pub(crate) fn config(&self) -> Arc<BrokerConfig> {
        self.config.to_arc()
    }

    /// The end of the commit log.
    pub(crate) fn end(&self) -> i64 {
        self.store.log().max_offset().get()
    }

    /// The right to make a change that a client is told of. Refused if it could not become durable.
    pub(crate) fn writer(&self) -> Result<Writer<'_, StoreLog>, Refusal> {
        self.refuse_changes()?;
        self.journal.writer()
    }

    /// Refuses changes on a slave.
    pub(crate) fn refuse_on_slave(&self) -> Result<(), Refusal> {
        if self.config.get().is_slave() {
            return Err(Refusal::error(
                "Can't modify topic or subscription group from slave broker, please execute it from master broker.",
            ).of_kind(RefusalKind::NotMaster));
        }
        Ok(())
    }

    /// Refuses a change that could not become durable. A full disk is no reason: the journal has room of its own.
    pub(crate) fn refuse_changes(&self) -> Result<(), Refusal> {
        match self.store.log_store().gate().shut() {
            Some((Shut::Slave | Shut::FewCopies, why)) => {
                Err(Refusal::of_store(&self.store, &AppendError::Refused(why)))
            }
            _ => Ok(()),
        }
    }

    /// Refuses while the store takes no messages from producers.
    pub(crate) fn refuse_messages(&self) -> Result<(), Refusal> {
        let gate = self.store.log_store().gate();
        gate.check()
            .map_err(|error| Refusal::of_store(&self.store, &error))
    }

    /// Whether this master has to ask its slaves for the end of its log before it admits them.
    pub(crate) fn must_restore(&self) -> bool {
        slaves::must_restore(&self.config.get(), &self.store)
    }

    /// Whether consumers may already have read messages that are not in the queues of this master yet.
    pub(crate) fn awaits_messages(&self) -> bool {
        self.must_restore() || self.store.dispatcher().position().get() < self.slaves.end_at_start()
    }
}
