//! A name server's durable Raft state: its vote, the log of commands and the last snapshot. Records are appended to one
//! file, `log`, and fsynced; the content is also kept in memory. The file is compacted when it reaches twice the size
//! of its content.
//!
//! A record consists of [`MAGIC`] (4 bytes), the length of the JSON (4), the length of the file's synced part at the
//! time of writing (8), a CRC-32 of both numbers and the JSON (4), and the JSON. Numbers are big-endian.
//!
//! After a power failure the file may end with torn records that were never synced: they are truncated. Damage in the
//! synced part invalidates the whole log, because a name server that forgot its vote could vote twice, and so allow two
//! leaders.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use openraft::storage::SnapshotMeta;
use openraft::{Entry, LogId, Vote};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::disk::{Folder, LogFile};
use super::disk_space::{DiskSpace, FileState};
use super::payload::{CommittedState, catalog_command};
use super::peers::ServerId;
use super::{ServerIdentity, Types};
use crate::blocking::in_thread;

const FILE_NAME: &str = "log";
const TEMP_NAME: &str = "log.next";
const DAMAGED_NAME: &str = "log.corrupt";
const STALLED_AFTER: Duration = Duration::from_secs(1);
const MAGIC: [u8; 4] = *b"mqRL";
const HEADER_LEN: usize = 20;
/// The length of the header's two checksummed numbers: the JSON's length and the synced length.
const HEADER_FIELDS_LEN: usize = 4 + 8;
/// Added to the compaction threshold, so that a small file is never compacted. Low in tests, to compact often.
const COMPACTION_SLACK_BYTES: u64 = if cfg!(test) { 4 << 10 } else { 1 << 20 };

/// One record of the file. It may contain a catalog, and therefore passwords.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Record {
    /// The first record: the Raft id and identity of the server that owns the log.
    Owner(u64, ServerIdentity),
    Vote(Vote<u64>),
    Entry(Entry<Types>),
    /// Entries from this index on are removed.
    Truncate(u64),
    /// Entries up to and including this one are removed.
    Purge(LogId<u64>),
    /// The log is committed up to this entry.
    Committed(Option<LogId<u64>>),
    /// The replicated state after the entry that the metadata names.
    Snapshot(SnapshotMeta<u64, ServerIdentity>, CommittedState),
}

impl Record {
    fn has_catalog(&self) -> bool {
        match self {
            Self::Entry(entry) => catalog_command(entry).is_some(),
            Self::Snapshot(_, state) => state.catalogs.is_used(),
            _ => false,
        }
    }
}

/// Where a log holds a committed entry that the leader lacks. Raft rules that out, unless most members have been
/// restored from older disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Conflict {
    InEntries,
    InSnapshot,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Content {
    pub(super) owner: Option<(u64, ServerIdentity)>,
    pub(super) vote: Option<Vote<u64>>,
    pub(super) entries: BTreeMap<u64, Entry<Types>>,
    pub(super) purged: Option<LogId<u64>>,
    pub(super) committed: Option<LogId<u64>>,
    pub(super) snapshot: Option<(SnapshotMeta<u64, ServerIdentity>, CommittedState)>,
}

impl Content {
    pub(super) fn apply(&mut self, record: Record) {
        match record {
            Record::Owner(id, server) => self.owner = Some((id, server)),
            Record::Vote(vote) => self.vote = Some(vote),
            Record::Entry(entry) => {
                self.entries.insert(entry.log_id.index, entry);
            }
            Record::Truncate(from) => drop(self.entries.split_off(&from)),
            Record::Purge(to) => {
                self.entries = self.entries.split_off(&(to.index + 1));
                self.purged = Some(to);
            }
            Record::Committed(to) => self.committed = to,
            // Ignore an outdated snapshot: a newer one may have arrived from the leader while this one was being built.
            Record::Snapshot(meta, _) if meta.last_log_id < self.snapshot_end() => {}
            Record::Snapshot(meta, state) => self.snapshot = Some((meta, state)),
        }
    }

    /// The last entry, even if it is purged.
    pub(super) fn last(&self) -> Option<LogId<u64>> {
        let last = self.entries.last_key_value();
        last.map(|(_, entry)| entry.log_id).or(self.purged)
    }

    pub(super) fn snapshot_end(&self) -> Option<LogId<u64>> {
        self.snapshot.as_ref()?.0.last_log_id
    }

    /// Where this log has committed a different entry at the index of `id`, if it has.
    pub(super) fn conflict_with(&self, id: LogId<u64>) -> Option<Conflict> {
        let is_up_to = |last: Option<LogId<u64>>| last.is_some_and(|last| id.index <= last.index);
        if is_up_to(self.snapshot_end()) {
            // A snapshot keeps only the id of its last entry, but ids rise along a log.
            return (Some(id) > self.snapshot_end()).then_some(Conflict::InSnapshot);
        }
        let entry = self.entries.get(&id.index)?;
        (is_up_to(self.committed) && entry.log_id != id).then_some(Conflict::InEntries)
    }

    /// Whether the log or snapshot holds a catalog whose brokers use access control.
    pub(super) fn needs_access_control(&self) -> bool {
        let mut commands = self.entries.values().filter_map(catalog_command);
        self.snapshot
            .as_ref()
            .is_some_and(|(_, state)| state.catalogs.needs_access_control)
            || commands.any(|command| command.needs_access_control)
    }

    pub(super) fn has_catalog(&self) -> bool {
        self.snapshot
            .as_ref()
            .is_some_and(|(_, state)| state.catalogs.is_used())
            || self
                .entries
                .values()
                .any(|entry| catalog_command(entry).is_some())
    }

    /// The fewest records that rebuild this content.
    fn records(&self) -> Vec<Record> {
        let owner = self
            .owner
            .clone()
            .map(|(id, server)| Record::Owner(id, server));
        let snapshot = self.snapshot.clone();
        let snapshot = snapshot.map(|(meta, state)| Record::Snapshot(meta, state));
        let mut records: Vec<Record> = owner.into_iter().chain(snapshot).collect();
        records.extend(self.vote.map(Record::Vote));
        records.extend(self.purged.map(Record::Purge));
        records.extend(self.entries.values().cloned().map(Record::Entry));
        records.extend(self.committed.map(|to| Record::Committed(Some(to))));
        records
    }
}

/// Why a log cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// An I/O operation failed.
    #[error("{}: {source}", path.display())]
    Io {
        /// The folder.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// Another name server has locked the folder.
    #[error(
        "{} is in use by another name server; give each one its own controllerDLegerSelfId or controllerStorePath",
        path.display()
    )]
    InUse {
        /// The folder.
        path: PathBuf,
    },
    /// The log belongs to a name server with another id.
    #[error(
        "{} holds the log of n{is}, not of n{id}; correct controllerDLegerSelfId or controllerStorePath",
        path.display()
    )]
    Owner {
        /// The folder.
        path: PathBuf,
        /// The id of the log's owner.
        is: u64,
        /// The id of this name server.
        id: u64,
    },
    /// Something that was synced cannot be read.
    #[error(
        "{} is damaged at byte {at}, and this name server has no peer to copy it from. Check the disk. Move the file \
         away to start without its content, and then rebuild a catalog from the brokers' copies with `mqadmin cluster \
         init`",
        path.join(FILE_NAME).display()
    )]
    Damaged {
        /// The folder.
        path: PathBuf,
        /// The offset at which the damage starts.
        at: usize,
    },
}

/// What to do if the synced part of the log is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IfDamaged {
    /// Fail to start, so that an operator decides whether to discard the log. Used if there is no peer to copy it from.
    Refuse,
    /// The file is renamed, and the name server joins its peers as a new member.
    Rejoin,
}

#[derive(Debug)]
pub(super) struct Log {
    content: Mutex<Content>,
    writer: Mutex<Writer>,
    sync_time: Mutex<Duration>,
    /// When each write in flight began.
    write_starts: Mutex<Vec<Instant>>,
    folder: Arc<dyn Folder>,
    pub(super) disk_space: DiskSpace,
}

struct WriteInFlight<'a> {
    log: &'a Log,
    start: Instant,
}

impl Drop for WriteInFlight<'_> {
    fn drop(&mut self) {
        let mut starts = self.log.write_starts.lock();
        if let Some(index) = starts.iter().position(|start| *start == self.start) {
            starts.remove(index);
        }
    }
}

#[derive(Debug)]
struct Writer {
    folder: Arc<dyn Folder>,
    file: Box<dyn LogFile>,
    /// The offset of the next record.
    end: u64,
    /// The file is synced up to this offset.
    synced: u64,
    compaction_threshold: u64,
    /// Whether the file gets owner-only permissions, which it needs once it holds a catalog's passwords.
    is_private: bool,
    /// Set after a failed write or sync. The content on disk is then unknown.
    failure: Option<String>,
}

impl Log {
    /// Opens or creates the log of the server with the configured id `id`. `path` is only for messages.
    pub(super) fn open(
        folder: Arc<dyn Folder>,
        path: PathBuf,
        id: u64,
        if_damaged: IfDamaged,
    ) -> Result<Self, LogError> {
        let io_error = |source| LogError::Io {
            path: path.clone(),
            source,
        };
        let file = folder.open(FILE_NAME).map_err(io_error)?;
        let bytes = file.read().map_err(io_error)?;
        let (mut content, end) = match replay(&bytes) {
            Ok(replayed) => replayed,
            Err(at) => {
                // The votes cast under the old Raft id are lost, so the empty log belongs to a new incarnation.
                let raft_id = ServerId(id).new_incarnation();
                let Some(raft_id) = raft_id.filter(|_| if_damaged == IfDamaged::Rejoin) else {
                    return Err(LogError::Damaged { path, at });
                };
                folder.rename(FILE_NAME, DAMAGED_NAME).map_err(io_error)?;
                tracing::error!(
                    "the Raft log is damaged at byte {at}, and is kept as {}. This name server copies the log from the \
                     others as a new member. Check the disk",
                    path.join(DAMAGED_NAME).display()
                );
                let mut content = Content::default();
                content.apply(Record::Owner(raft_id, ServerIdentity::new()));
                (content, 0)
            }
        };
        let mut writer = Writer {
            folder: folder.clone(),
            file,
            end: end as u64,
            synced: 0,
            compaction_threshold: 0,
            is_private: content.has_catalog(),
            failure: None,
        };
        match &content.owner {
            None => content.owner = Some((id, ServerIdentity::new())),
            Some((raft_id, _)) if ServerId::from_raft_id(*raft_id).0 != id => {
                let is = ServerId::from_raft_id(*raft_id).0;
                return Err(LogError::Owner { path, is, id });
            }
            Some(_) => {}
        }
        let disk_space = DiskSpace::new(path.clone());
        // Rewrite the file, which stores a new owner and drops torn records.
        if let Err(error) = writer.replace(&content.records()) {
            disk_space.record_if_full(error).map_err(io_error)?;
            // A full disk does not prevent the start. Clear the failure, so that the first write retries the rewrite.
            writer.failure = None;
        }
        Ok(Self {
            content: Mutex::new(content),
            writer: Mutex::new(writer),
            sync_time: Mutex::default(),
            write_starts: Mutex::default(),
            folder,
            disk_space,
        })
    }

    /// Replaces the file with an empty log that belongs to `raft_id`. The name server uses that id from its next start
    /// on. All later writes to this `Log` fail.
    pub(super) fn reset_for_new_raft_id(&self, raft_id: u64) -> io::Result<()> {
        self.replace_and_close(|_| vec![Record::Owner(raft_id, ServerIdentity::new())])
    }

    /// From the next start on, the entries after the snapshot are not applied until a leader commits them, so the
    /// leader may replace them. All later writes to this `Log` fail.
    pub(super) fn forget_commit_index(&self) -> io::Result<()> {
        self.replace_and_close(|content| {
            let mut records = content.records();
            records.retain(|record| !matches!(record, Record::Committed(_)));
            records
        })
    }

    fn replace_and_close(&self, records: impl FnOnce(&Content) -> Vec<Record>) -> io::Result<()> {
        let mut writer = self.writer.lock();
        writer.replace(&self.read(records))?;
        writer.failure = Some("the log is replaced for the next start".to_owned());
        // Unlock explicitly: tasks of the stopped name server may keep this `Log` alive for a while.
        writer.folder.unlock();
        Ok(())
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&Content) -> T) -> T {
        read(&self.content.lock())
    }

    pub(super) fn is_writing(&self) -> bool {
        !self.write_starts.lock().is_empty()
    }

    pub(super) fn is_stalled(&self) -> bool {
        let oldest = self.write_starts.lock().first().copied();
        oldest.is_some_and(|start| start.elapsed() > STALLED_AFTER)
    }

    /// How long the last fsynced write took, as an estimate of the time to store a vote. Snapshots are excluded,
    /// because they are much larger.
    pub(super) fn sync_time(&self) -> Duration {
        *self.sync_time.lock()
    }

    pub(super) async fn write_in_thread(
        self: &Arc<Self>,
        records: Vec<Record>,
        sync: bool,
    ) -> io::Result<()> {
        let start = Instant::now();
        self.write_starts.lock().push(start);
        let _in_flight = WriteInFlight { log: self, start };
        if sync {
            self.folder.before_sync().await;
        }
        let log = self.clone();
        let written = in_thread(move || log.write(records, sync));
        written.await.map_err(io::Error::other)?
    }

    /// Blocks, and waits for free space if the disk is full.
    pub(super) fn write(&self, records: Vec<Record>, sync: bool) -> io::Result<()> {
        // Encode before locking: a snapshot takes long to encode, and votes need the lock.
        let json_records: Vec<Vec<u8>> = records
            .iter()
            .map(serde_json::to_vec)
            .collect::<Result<_, _>>()?;
        let mut writer = self.writer.lock();
        if let Some(failure) = &writer.failure {
            return Err(io::Error::other(failure.clone()));
        }
        let becomes_private = !writer.is_private && records.iter().any(Record::has_catalog);
        writer.is_private |= becomes_private;
        self.disk_space.retry_while_full(|state| {
            // Rewrite the file first if it needs owner-only permissions from now on, or if a full disk has left its
            // content unknown.
            if becomes_private || state == FileState::Unknown {
                writer.replace(&self.read(Content::records))?;
            }
            let started = Instant::now();
            writer.write(&json_records, sync)?;
            if sync && !matches!(records[..], [Record::Snapshot(..)]) {
                *self.sync_time.lock() = started.elapsed();
            }
            Ok(())
        })?;
        let mut content = self.content.lock();
        records.into_iter().for_each(|record| content.apply(record));
        drop(content);
        if writer.end > writer.compaction_threshold {
            self.disk_space
                .retry_while_full(|_| writer.replace(&self.read(Content::records)))?;
        }
        Ok(())
    }
}

impl Writer {
    fn write(&mut self, json_records: &[Vec<u8>], sync: bool) -> io::Result<()> {
        let mut bytes = Vec::new();
        for json in json_records {
            encode(json, self.synced, &mut bytes)?;
        }
        let written = self.file.write_at(&bytes, self.end);
        let synced = written.and_then(|()| if sync { self.file.sync() } else { Ok(()) });
        synced.map_err(|error| self.fail(error))?;
        self.end += bytes.len() as u64;
        if sync {
            self.synced = self.end;
        }
        Ok(())
    }

    fn fail(&mut self, error: io::Error) -> io::Error {
        self.failure = Some(format!("an earlier write failed: {error}"));
        error
    }

    fn replace(&mut self, records: &[Record]) -> io::Result<()> {
        let mut bytes = Vec::new();
        for record in records {
            // Each record declares all bytes before it as synced, which holds because the whole file is synced before
            // it is renamed.
            let synced = bytes.len() as u64;
            encode(&serde_json::to_vec(record)?, synced, &mut bytes)?;
        }
        let temp_file = match self.is_private {
            true => self.folder.create_private(TEMP_NAME),
            false => self.folder.open(TEMP_NAME),
        };
        let replaced = temp_file.and_then(|file| {
            file.truncate(0)?;
            file.write_at(&bytes, 0)?;
            file.sync()?;
            self.folder.rename(TEMP_NAME, FILE_NAME)?;
            self.folder.sync()?;
            Ok(file)
        });
        self.file = replaced.map_err(|error| self.fail(error))?;
        self.failure = None;
        self.end = bytes.len() as u64;
        self.synced = self.end;
        self.compaction_threshold = self.end * 2 + COMPACTION_SLACK_BYTES;
        Ok(())
    }
}

fn encode(json: &[u8], synced: u64, bytes: &mut Vec<u8>) -> io::Result<()> {
    let len = u32::try_from(json.len()).map_err(io::Error::other)?;
    bytes.extend(MAGIC);
    let checksummed_from = bytes.len();
    bytes.extend(len.to_be_bytes());
    bytes.extend(synced.to_be_bytes());
    let crc = checksum(bytes.get(checksummed_from..).unwrap_or_default(), json);
    bytes.extend(crc.to_be_bytes());
    bytes.extend(json);
    Ok(())
}

fn checksum(header_fields: &[u8], json: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(header_fields);
    hasher.update(json);
    hasher.finalize()
}

/// Replays a file. Returns the content and the end of the last valid record. Fails with the offset of any damage that a
/// power failure cannot explain.
fn replay(bytes: &[u8]) -> Result<(Content, usize), usize> {
    let (mut content, mut at) = (Content::default(), 0);
    while let Some((record, _, len)) = decode(bytes.get(at..).unwrap_or_default()) {
        content.apply(record);
        at += len;
    }
    // Decoding stopped at `at`. That is the end of the file or a torn write, unless a valid record further on says that
    // the file was synced beyond `at`.
    let proves_damage = |later: &usize| {
        let record = decode(bytes.get(*later..).unwrap_or_default());
        record.is_some_and(|(_, synced, _)| synced > at as u64)
    };
    match (at + 1..bytes.len()).find(proves_damage) {
        Some(_) => Err(at),
        None => Ok((content, at)),
    }
}

/// Decodes the record at the start of `bytes`. Returns
/// `(record, synced file length when it was written, encoded length)`.
fn decode(bytes: &[u8]) -> Option<(Record, u64, usize)> {
    let rest = bytes.strip_prefix(&MAGIC)?;
    let (header_fields, rest) = rest.split_at_checked(HEADER_FIELDS_LEN)?;
    let (crc, rest) = rest.split_first_chunk()?;
    let (len, synced) = header_fields.split_first_chunk()?;
    let len = usize::try_from(u32::from_be_bytes(*len)).ok()?;
    let synced = u64::from_be_bytes(*synced.first_chunk()?);
    let json = rest.get(..len)?;
    if checksum(header_fields, json) != u32::from_be_bytes(*crc) {
        return None;
    }
    Some((serde_json::from_slice(json).ok()?, synced, HEADER_LEN + len))
}
