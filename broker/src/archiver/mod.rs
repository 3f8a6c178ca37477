//! Copies topics with a longer retention than the commit log's to the archive, and retains the log until that is done.
//! Only the master changes the archive, but every member retains its own log. Start reading at `rounds.rs`, which has
//! the upload loop.
//!
//! A crash or a failover may interrupt the work anywhere, so its order is fixed. An object is complete before the
//! journal lists it. Log files and objects are deleted only after the journal record that makes them unneeded is on
//! disk and confirmed.
//!
//! - A segment covers the log offsets `from..to`.
//! - Readers skip a gap that an unlocated loss may explain, as they skip a lost one.
//! - A topic's manifest may be older than its entry.
//! - The marker holds the id of the archive's owner, and `adopt.rs` changes the owner.

mod adopt;
mod age;
mod audit;
mod backlog;
mod build;
mod deletion;
mod expiry;
mod hold;
mod losses;
mod manifest;
mod marker;
mod orphans;
mod overlap;
mod recover;
mod refill;
mod relist;
mod restore;
mod rounds;
mod status;
mod upload;
mod verify;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use minimq_archive::{Segment, Storage, is_missing_or_damaged};
use minimq_common::clock::Clock;
use minimq_common::config::Config;
use minimq_protocol::refusal::RefusalKind;
use minimq_store::Store;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::archive_reads::ArchiveReads;
use crate::base::{Environment, Mutex, Refusal, StartError, in_thread};
use crate::config::BrokerConfig;
use crate::log::Log;
use crate::log::journal::{StoreLog, Writer};
use crate::state::{ArchiveEdit, ArchiveOwner, ArchiveTable, ArchivedTopic};

use backlog::Backlog;

pub(crate) use hold::RetentionHold;
pub(crate) use restore::{Inventory, refuse_unfinished_restore};

const HOUR_MS: i64 = 3_600_000;
/// Time limit for a request that carries few bytes.
const SHORT_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for a listing, or for reading a whole segment.
const LONG_TIMEOUT: Duration = Duration::from_secs(300);

const MAX_CONCURRENT_INDEX_READS: usize = 16;
/// Cache size of the temporary readers that check objects, bypassing the consumers' cache.
const CHECK_CACHE_BYTES: usize = 4 << 20;

pub(crate) struct Archiver {
    pub(crate) config: Arc<Config<BrokerConfig>>,
    pub(crate) clock: Clock,
    pub(crate) store: Arc<Store>,
    pub(crate) log: Arc<Log>,
    pub(crate) archived: Arc<ArchiveTable>,
    pub(crate) storage: Option<Storage>,
    pub(crate) stopping: CancellationToken,
    /// Held while objects and the segment list are changed, so that an upload in flight is not deleted as an unlisted
    /// object.
    pub(crate) write_lock: tokio::sync::Mutex<()>,
    pub(crate) reads: Arc<ArchiveReads>,
    /// Expiry holds this lock while it works on a topic. Lock order: after `write_lock`.
    pub(crate) manifests: tokio::sync::Mutex<manifest::ManifestCache>,
    pub(crate) state: Mutex<ArchiverState>,
}

/// Nothing here is persisted.
#[derive(Default)]
pub(crate) struct ArchiverState {
    backlogs: Arc<BTreeMap<String, Backlog>>,
    /// The log offset at which the deletion of old log files waits for the archive, and since when.
    cleaner_blocked: Option<(i64, Instant)>,
    /// The owner id last read from the marker.
    marker_owner_id: Option<u64>,
    /// When the marker was last read, and the owner in the journal at that time.
    marker_read: Option<(Instant, Option<ArchiveOwner>)>,
    /// Why the last round of the upload loop has failed.
    last_failure: Option<String>,
    failure_count: u64,
    /// The errors of jobs that have failed for a single topic. They delay no other topic.
    topic_errors: BTreeMap<(rounds::Job, String), String>,
    /// By object name: the topic and the segment of each object that failed its last verification.
    damaged_segments: BTreeMap<String, (String, Segment)>,
    /// Deleted topics of which only a manifest is left. After an outage, the manifest may not record the deletion yet.
    stray_manifests: BTreeSet<String>,
    uploaded_segments: u64,
    uploaded_bytes: u64,
}

/// Opens this broker set's folder in the archive, without I/O. `None` if no archive is configured.
pub(crate) fn open_storage(
    config: &BrokerConfig,
    environment: &Environment,
) -> Result<Option<Storage>, StartError> {
    let root = match (&environment.archive, config.archive.configured_location()) {
        (Some(storage), _) => storage.clone(),
        (None, Some(location)) => Storage::open(location)
            .map_err(|error| StartError::Setting(format!("archiveLocation: {error}")))?,
        (None, None) => return Ok(None),
    };
    let broker_config = &config.broker;
    Ok(Some(
        root.within(&folder_name(&broker_config.broker_cluster_name))
            .within(&folder_name(&broker_config.broker_name)),
    ))
}

/// Percent-encodes a cluster or broker name, which may be `..` or contain a slash.
fn folder_name(name: &str) -> String {
    let escape = |byte: u8| {
        if byte.is_ascii_alphanumeric() || b"-_".contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    name.bytes().map(escape).collect()
}

impl Archiver {
    fn storage(&self) -> Result<&Storage, Refusal> {
        self.storage.as_ref().ok_or_else(|| {
            Refusal::error("this broker has no archive: set archiveLocation to a folder or to s3://BUCKET/PATH, and \
                            restart it")
        })
    }

    async fn with_timeout<T>(
        &self,
        limit: Duration,
        request: impl Future<Output = io::Result<T>>,
    ) -> Result<T, Refusal> {
        let storage = self.storage()?;
        let limit = storage.time_limit(limit);
        tokio::select! {
            biased;
            () = self.stopping.cancelled() => {
                Err(Refusal::unavailable(RefusalKind::Stopping, "The broker is stopping"))
            }
            answer = request => answer.map_err(|error| Refusal::error(error.to_string())),
            () = tokio::time::sleep(limit) => Err(Refusal::error(format!(
                "{storage} has not answered within {} s: check the storage, and the network to it",
                limit.as_secs()
            ))),
        }
    }

    /// Like `with_timeout`, but a missing or damaged object is returned as the inner error, to distinguish it from an
    /// outage.
    async fn read_with_timeout<T>(
        &self,
        limit: Duration,
        request: impl Future<Output = io::Result<T>>,
    ) -> Result<io::Result<T>, Refusal> {
        let request = async {
            match request.await {
                Err(error) if !is_missing_or_damaged(&error) => Err(error),
                answer => Ok(answer),
            }
        };
        self.with_timeout(limit, request).await
    }

    /// Runs work that waits for the disk or for the journal.
    async fn run_blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> Result<T, Refusal> + Send + 'static,
    ) -> Result<T, Refusal> {
        let archiver = self.clone();
        in_thread(move || work(&archiver)).await?
    }

    fn entry(&self, topic: &str) -> ArchivedTopic {
        self.archived
            .with_entry(topic, Clone::clone)
            .unwrap_or_default()
    }

    /// Computes edits from a topic's current entry and writes them, all under the journal's write lock.
    async fn edit(
        self: &Arc<Self>,
        topic: &str,
        compute_edits: impl FnOnce(&ArchivedTopic) -> Vec<ArchiveEdit> + Send + 'static,
    ) -> Result<(), Refusal> {
        let topic = topic.to_owned();
        self.run_blocking(move |archiver| {
            let mut writer = archiver.log.writer()?;
            let edits = compute_edits(&archiver.entry(&topic));
            write_edits(&mut writer, &topic, edits)
        })
        .await
    }

    /// The log offset below which neither a power cut nor a failover can lose records.
    fn durable_end(&self) -> i64 {
        let log = self.store.log();
        log.flushed_offset().min(log.dispatch_limit()).get()
    }

    /// Whether this broker is a master whose changes can become durable.
    fn is_writable_master(&self) -> bool {
        !self.config.get().is_slave()
            && self.log.check_changes_allowed().is_ok()
            && !self.log.catch_up.is_fenced()
    }

    /// The log offset from which a topic's messages still have to be archived.
    fn unarchived_from(&self, topic: &str) -> i64 {
        let archived_end = self
            .archived
            .with_entry(topic, ArchivedTopic::end)
            .unwrap_or(0);
        archived_end
            .max(self.log.tables().low_watermarks.log_offset(topic))
            .max(self.store.log().min_offset().get())
    }

    /// The retention time that the master has recorded in the journal, or `None` if the topic is not archived.
    fn recorded_hours(&self, topic: &str) -> Option<i64> {
        self.archived
            .with_entry(topic, |entry| entry.hours)
            .filter(|hours| *hours > 0)
    }

    fn retention_hours(&self, topic: &str) -> i64 {
        self.log
            .tables()
            .effective_retention_hours(&self.config.to_arc(), topic)
    }
}

fn write_edits(
    writer: &mut Writer<'_, StoreLog>,
    topic: &str,
    edits: impl IntoIterator<Item = ArchiveEdit>,
) -> Result<(), Refusal> {
    let changes = ArchiveEdit::to_journal_changes(topic, edits, writer.max_queues_per_change());
    writer.write(changes)
}
