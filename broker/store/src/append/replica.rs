//! Copies records of a master into the log of its slave, byte for byte and at the same offsets (`CommitLog` of
//! RocketMQ 4.9.8).
//!
//! All records, including their bodies, are validated before the append lock is taken. Under the lock they are copied
//! one file at a time. The next offsets of their queues are updated too, so that the slave can become a master.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use minimq_protocol::message::{
    BLANK_LEN, MAGIC_AT, MAGIC_BLANK, MAGIC_V1, MAGIC_V2, RecordRef, TOTAL_SIZE_AT, VerifyBody,
};

use super::current::ActiveFile;
use super::queue_offsets::QueueOffsets;
use super::{Appended, Appender, State};
use crate::commit_log::preallocator::RoomTicket;
use crate::commit_log::scanner::{Step, classify, read_i32};
use crate::counters::add_locked;
use crate::damage::list::DamageState;
use crate::damage::{DamageList, DamagedRange, DamagedRecord};
use crate::error::{AppendError, Refusal, ReplicaError};
use crate::offset::PhysicalOffset;
use crate::recent_records::RecentRecord;

/// Result of appending raw bytes, which need not end at a record boundary.
#[derive(Debug)]
#[must_use = "bytes may be left over"]
pub enum ReplicaAppended {
    All {
        end: PhysicalOffset,
    },
    /// No bytes were appended, because the file's pages are not prepared yet. Wait with the ticket.
    Waiting(RoomTicket),
    /// No bytes were appended, because the log ends at another offset.
    WrongPlace {
        /// The end of the local log.
        expected: PhysicalOffset,
    },
    /// No bytes were appended, because they cross the end of a file. No master sends such bytes.
    CrossesFile {
        file_end: PhysicalOffset,
    },
}

impl ReplicaAppended {
    /// `WrongPlace` and `CrossesFile` become an error. `at` is the offset of the attempted append.
    fn into_result(self, at: PhysicalOffset) -> Result<Appended, ReplicaError> {
        match self {
            Self::All { .. } => Ok(Appended::All),
            Self::Waiting(ticket) => Ok(Appended::Waiting(ticket)),
            Self::WrongPlace { expected: end } | Self::CrossesFile { file_end: end } => {
                Err(ReplicaError::WrongPlace { at, end })
            }
        }
    }
}

/// The length of the longest prefix of `bytes` that consists of complete records and end marks, judging by their size
/// and magic fields. If it meets an invalid header, returns the full length, so that
/// [`crate::LogStore::append_records`] gets those bytes and reports the error.
#[must_use]
pub fn whole_len(bytes: &[u8]) -> usize {
    let mut whole = 0;
    while let Some(rest) = bytes.get(whole..)
        && let (Some(size), Some(magic)) = (read_i32(rest, TOTAL_SIZE_AT), read_i32(rest, MAGIC_AT))
    {
        match usize::try_from(size) {
            Ok(size @ BLANK_LEN..) if [MAGIC_V1, MAGIC_V2, MAGIC_BLANK].contains(&magic) => {
                if size > rest.len() {
                    return whole;
                }
                whole += size;
            }
            _ => return bytes.len(),
        }
    }
    whole
}

/// Complete records of one file, with its end mark if there is one.
struct FileChunk<'a> {
    at: i64,
    bytes: &'a [u8],
    records: Vec<RecordRef<'a>>,
}

impl<'a> FileChunk<'a> {
    /// Validates the complete records at the start of `bytes`, up to the end of a file. `bytes` start at log offset
    /// `at`.
    fn parse_first(at: i64, bytes: &'a [u8], file_size: i64) -> Result<Self, ReplicaError> {
        let file_end = at - at.rem_euclid(file_size) + file_size;
        let mut records = Vec::new();
        let mut len = 0;
        while let Some(rest) = bytes.get(len..).filter(|rest| !rest.is_empty()) {
            let at = at + len as i64;
            let record_offset = PhysicalOffset(at);
            let size_mismatch = ReplicaError::FileSize {
                file_size: file_size.unsigned_abs(),
            };
            match classify(rest, at, file_end, VerifyBody::Crc) {
                Step::Record(record) => {
                    len += record.size();
                    // A master always leaves room for an end mark after a record. The local file has no such room, so
                    // the master's files must have a different size.
                    if at + (record.size() + BLANK_LEN) as i64 > file_end {
                        return Err(size_mismatch);
                    }
                    records.push(record);
                }
                // The bytes after the end mark also belong to the file.
                Step::EndOfFile => {
                    len += usize::try_from(file_end - at).unwrap_or(0);
                    break;
                }
                Step::Damaged { size, reason, .. } => {
                    return Err(ReplicaError::Damaged {
                        at: record_offset,
                        size,
                        reason,
                    });
                }
                Step::Nothing { .. } if read_i32(rest, MAGIC_AT) == Some(MAGIC_BLANK) => {
                    return Err(size_mismatch);
                }
                Step::Nothing { reason, .. } => {
                    return Err(ReplicaError::NoRecord {
                        at: record_offset,
                        reason,
                    });
                }
                Step::CaughtUp => return Err(ReplicaError::CutShort { at: record_offset }),
            }
        }
        let bytes = bytes.get(..len).unwrap_or_default();
        Ok(Self { at, bytes, records })
    }

    /// Returns the store time of the last record, or `last_timestamp` if there is none.
    fn update_queue_offsets(&self, queues: &mut QueueOffsets, last_timestamp: i64) -> i64 {
        self.records
            .iter()
            .for_each(|record| queues.advance_past(record));
        self.records
            .last()
            .map_or(last_timestamp, RecordRef::store_timestamp)
    }
}

impl Appender {
    /// Validates complete records of the master's log, and appends them at offset `at`, which must be the end of the
    /// local log. After `Waiting`, the records for earlier files may already be appended, so the caller must continue
    /// from the log's new end.
    pub(crate) fn append_records(
        &self,
        at: PhysicalOffset,
        bytes: &[u8],
    ) -> Result<Appended, ReplicaError> {
        let whole = whole_len(bytes);
        if whole < bytes.len() {
            let at = at.plus(whole as i64);
            return Err(ReplicaError::CutShort { at });
        }
        let (mut chunks, mut parsed_len) = (Vec::new(), 0);
        while let Some(rest) = bytes.get(parsed_len..).filter(|rest| !rest.is_empty()) {
            let chunk =
                FileChunk::parse_first(at.get() + parsed_len as i64, rest, self.log.file_size())?;
            parsed_len += chunk.bytes.len();
            chunks.push(chunk);
        }
        for chunk in chunks {
            let at = PhysicalOffset(chunk.at);
            let mut recent = chunk
                .records
                .iter()
                .filter_map(RecentRecord::of_replicated)
                .collect();
            let on_written = |queues: &mut QueueOffsets, last_timestamp| {
                self.log.recent_records.add(&mut recent);
                chunk.update_queue_offsets(queues, last_timestamp)
            };
            if let waiting @ Appended::Waiting(_) = self
                .append_bytes(at, chunk.bytes, on_written)?
                .into_result(at)?
            {
                return Ok(waiting);
            }
        }
        Ok(Appended::All)
    }

    /// Appends a range that is damaged in the master's log, and lies within one file. The range is added to `damage`
    /// before a reader can see it.
    pub(crate) fn append_hole(
        &self,
        at: PhysicalOffset,
        bytes: &[u8],
        damage: &DamageList,
        state: DamageState,
    ) -> Result<Appended, ReplicaError> {
        let range = at.get()..at.get() + bytes.len() as i64;
        // If the damaged record can still be parsed, advance its queue's next offset, so that its offset is not
        // assigned again.
        let record = match classify(bytes, range.start, range.end, VerifyBody::Crc) {
            Step::Damaged { record, .. } => record,
            _ => None,
        };
        let hole = DamagedRange {
            record: record.as_ref().map(DamagedRecord::of),
            ..DamagedRange::without_record(range, "damaged in the master's log")
        };
        let on_written = |queues: &mut QueueOffsets, last_timestamp| {
            damage.add(hole, state);
            record.iter().for_each(|record| queues.advance_past(record));
            last_timestamp
        };
        self.append_bytes(at, bytes, on_written)?.into_result(at)
    }

    /// Appends raw bytes of one file of the master's log, without validating them or updating queue offsets.
    pub(crate) fn append_replica(
        &self,
        at: PhysicalOffset,
        bytes: &[u8],
    ) -> Result<ReplicaAppended, AppendError> {
        self.append_bytes(at, bytes, |_, _| self.clock.now_ms())
    }

    /// Appends bytes of one file. `on_written` runs under the lock before the log's end moves. It gets the store time
    /// of the log's newest message, and returns the new value of that time.
    fn append_bytes(
        &self,
        at: PhysicalOffset,
        bytes: &[u8],
        on_written: impl FnOnce(&mut QueueOffsets, i64) -> i64,
    ) -> Result<ReplicaAppended, AppendError> {
        // Take the ticket before checking for room, so that a wait on it cannot miss room that appears in between.
        let ticket = self.preallocator.ticket();
        let mut guard = self.state.lock();
        let state = &mut *guard;
        self.gate.check_replica()?;
        // A log without files (its minimum is -1) can start at any file boundary.
        if self.log.min_offset().get() < 0
            && at.get().rem_euclid(self.log.file_size()) == 0
            && self.preallocator.begin_at(at.get())
        {
            self.log.begin_at(at.get());
        }
        let expected = self.log.max_offset();
        if at != expected {
            return Ok(ReplicaAppended::WrongPlace { expected });
        }
        match self.ensure_replica_room(state, bytes.len()) {
            Ok(()) => {}
            // The preallocator is still working.
            Err(None) => return Ok(ReplicaAppended::Waiting(ticket)),
            Err(Some(refusal)) => return Err(AppendError::NoNextFile(refusal)),
        }
        let Some(current) = &mut state.current else {
            return Ok(ReplicaAppended::Waiting(ticket));
        };
        let Some(destination) = current.writer.next(bytes.len()) else {
            let file_end = PhysicalOffset(current.file.end());
            return Ok(ReplicaAppended::CrossesFile { file_end });
        };
        self.locked_since_ms
            .store(self.uptime_ms(Instant::now()), Ordering::Relaxed);
        destination.copy_from_slice(bytes);
        current.writer.advance(bytes.len());
        let published = current.publish();
        self.locked_since_ms.store(0, Ordering::Relaxed);
        published.map_err(AppendError::NoNextFile)?;
        let end = current.next_offset();
        let store_timestamp = on_written(&mut state.queues, self.log.last_store_timestamp());
        self.log.publish(end, store_timestamp);
        add_locked(&self.counters.appended_bytes, bytes.len() as u64);
        drop(guard);
        self.preallocator.on_appended(end);
        self.log.notify_appended();
        Ok(ReplicaAppended::All {
            end: PhysicalOffset(end),
        })
    }

    /// Starts the next file if the current one is full, and checks that the pages for `len` bytes are ready. Errors are
    /// those of `Appender::ensure_room`.
    fn ensure_replica_room(
        &self,
        state: &mut State,
        len: usize,
    ) -> Result<(), Option<Arc<Refusal>>> {
        let has_room = |current: &ActiveFile| current.writer.room() > 0;
        if !state.current.as_ref().is_some_and(has_room) {
            self.roll(state)?;
        }
        let current = state.current.as_ref().ok_or(None)?;
        self.check_pages_ready(current, len)
    }
}
