//! Copies records of a master into the log of its slave, byte for byte and at the same offsets (`CommitLog` of
//! RocketMQ 4.9.8).
//!
//! All records are checked before the lock is taken, including their bodies, so that nothing else is ever written.
//! Under the lock they are copied, one file at a time, and the next offsets of their queues are updated. So a slave
//! can become a master.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use minimq_protocol::message::{
    BLANK_LEN, MAGIC_AT, MAGIC_BLANK, MAGIC_V1, MAGIC_V2, RecordRef, TOTAL_SIZE_AT, VerifyBody,
};

use super::current::Current;
use super::queue_offsets::QueueOffsets;
use super::{Appended, Appender, State};
use crate::commit_log::preallocator::RoomTicket;
use crate::commit_log::scanner::{Step, judge, read_i32};
use crate::counters::add_locked;
use crate::damage::list::DamageState;
use crate::damage::{DamageList, DamagedRange, DamagedRecord};
use crate::error::{AppendError, Refusal, ReplicaError};
use crate::offset::PhysicalOffset;
use crate::recent_records::RecentRecord;

/// Result of appending bytes that may end anywhere in a record.
#[derive(Debug)]
#[must_use = "bytes may be left over"]
pub enum ReplicaAppended {
    /// All bytes were appended.
    All {
        /// The log's end now.
        end: PhysicalOffset,
    },
    /// No bytes were appended, because memory pages are not ready yet.
    Waiting(RoomTicket),
    /// No bytes were appended, because the log ends at another offset.
    WrongPlace {
        /// Where it ends.
        expected: PhysicalOffset,
    },
    /// No bytes were appended, because they cross the end of a file, which no master sends.
    CrossesFile {
        /// End of the file.
        file_end: PhysicalOffset,
    },
}

impl ReplicaAppended {
    /// The result for bytes that had to go to `at`.
    fn at(self, at: PhysicalOffset) -> Result<Appended, ReplicaError> {
        match self {
            Self::All { .. } => Ok(Appended::All),
            Self::Waiting(ticket) => Ok(Appended::Waiting(ticket)),
            Self::WrongPlace { expected: end } | Self::CrossesFile { file_end: end } => {
                Err(ReplicaError::WrongPlace { at, end })
            }
        }
    }
}

/// How many of these bytes form complete records and end marks. Reads only their heads. Bytes that are neither also
/// count, so that [`crate::LogStore::append_records`] reports what is wrong with them.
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
struct Piece<'a> {
    at: i64,
    bytes: &'a [u8],
    records: Vec<RecordRef<'a>>,
}

impl<'a> Piece<'a> {
    /// Checks the complete records at the start of `bytes`, up to the end of a file. They start at offset `at`.
    fn first(at: i64, bytes: &'a [u8], file_size: i64) -> Result<Self, ReplicaError> {
        let file_end = at - at.rem_euclid(file_size) + file_size;
        let mut records = Vec::new();
        let mut len = 0;
        while let Some(rest) = bytes.get(len..).filter(|rest| !rest.is_empty()) {
            let at = at + len as i64;
            let place = PhysicalOffset(at);
            let other_size = ReplicaError::FileSize {
                file_size: file_size.unsigned_abs(),
            };
            match judge(rest, at, file_end, VerifyBody::Crc) {
                Step::Record(record) => {
                    len += record.size();
                    if at + (record.size() + BLANK_LEN) as i64 > file_end {
                        return Err(other_size);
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
                        at: place,
                        size,
                        reason,
                    });
                }
                Step::Nothing { .. } if read_i32(rest, MAGIC_AT) == Some(MAGIC_BLANK) => {
                    return Err(other_size);
                }
                Step::Nothing { reason, .. } => {
                    return Err(ReplicaError::NoRecord { at: place, reason });
                }
                Step::CaughtUp => return Err(ReplicaError::CutShort { at: place }),
            }
        }
        let bytes = bytes.get(..len).unwrap_or_default();
        Ok(Self { at, bytes, records })
    }

    /// Updates the queue offsets. Returns the store time of the last record, or `last` if there is none.
    fn count(&self, queues: &mut QueueOffsets, last: i64) -> i64 {
        self.records.iter().for_each(|record| queues.count(record));
        self.records.last().map_or(last, RecordRef::store_timestamp)
    }
}

impl Appender {
    /// See [`crate::LogStore::append_records`].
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
        let (mut pieces, mut done) = (Vec::new(), 0);
        while let Some(rest) = bytes.get(done..).filter(|rest| !rest.is_empty()) {
            let piece = Piece::first(at.get() + done as i64, rest, self.log.file_size())?;
            done += piece.bytes.len();
            pieces.push(piece);
        }
        for piece in pieces {
            let at = PhysicalOffset(piece.at);
            let mut recent = piece
                .records
                .iter()
                .filter_map(RecentRecord::of_copy)
                .collect();
            let count = |queues: &mut QueueOffsets, last| {
                self.log.recent_records.add(&mut recent);
                piece.count(queues, last)
            };
            if let waiting @ Appended::Waiting(_) =
                self.append_bytes(at, piece.bytes, count)?.at(at)?
            {
                return Ok(waiting);
            }
        }
        Ok(Appended::All)
    }

    /// See [`crate::internal::append_hole`].
    pub(crate) fn append_hole(
        &self,
        at: PhysicalOffset,
        bytes: &[u8],
        damage: &DamageList,
        state: DamageState,
    ) -> Result<Appended, ReplicaError> {
        let place = at.get()..at.get() + bytes.len() as i64;
        let record = match judge(bytes, place.start, place.end, VerifyBody::Crc) {
            Step::Damaged { record, .. } => record,
            _ => None,
        };
        let hole = DamagedRange {
            record: record.as_ref().map(DamagedRecord::of),
            ..DamagedRange::without_record(place, "damaged in the master's log")
        };
        let count = |queues: &mut QueueOffsets, last| {
            damage.add(hole, state);
            record.iter().for_each(|record| queues.count(record));
            last
        };
        self.append_bytes(at, bytes, count)?.at(at)
    }

    /// See [`crate::LogStore::append_replica`].
    pub(crate) fn append_replica(
        &self,
        at: PhysicalOffset,
        bytes: &[u8],
    ) -> Result<ReplicaAppended, AppendError> {
        self.append_bytes(at, bytes, |_, _| self.clock.now_ms())
    }

    /// Appends bytes of one file. `count` gets the store time of the newest message before them and returns the one
    /// after them.
    fn append_bytes(
        &self,
        at: PhysicalOffset,
        bytes: &[u8],
        count: impl FnOnce(&mut QueueOffsets, i64) -> i64,
    ) -> Result<ReplicaAppended, AppendError> {
        let ticket = self.preallocator.ticket();
        let mut guard = self.state.lock();
        let state = &mut *guard;
        self.gate.check_replica()?;
        // An empty log can start with any file.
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
        match self.room_for_bytes(state, bytes.len()) {
            Ok(()) => {}
            Err(None) => return Ok(ReplicaAppended::Waiting(ticket)),
            Err(Some(refusal)) => return Err(AppendError::NoNextFile(refusal)),
        }
        let Some(current) = &mut state.current else {
            return Ok(ReplicaAppended::Waiting(ticket));
        };
        let Some(memory) = current.writer.next(bytes.len()) else {
            let file_end = PhysicalOffset(current.file.end());
            return Ok(ReplicaAppended::CrossesFile { file_end });
        };
        self.held_since
            .store(self.uptime_ms(Instant::now()), Ordering::Relaxed);
        memory.copy_from_slice(bytes);
        current.writer.advance(bytes.len());
        let published = current.publish();
        self.held_since.store(0, Ordering::Relaxed);
        published.map_err(AppendError::NoNextFile)?;
        let end = current.at();
        let stored = count(&mut state.queues, self.log.last_store_timestamp());
        self.log.publish(end, stored);
        add_locked(&self.counters.appended_bytes, bytes.len() as u64);
        drop(guard);
        self.preallocator.consumed(end);
        self.log.appended();
        Ok(ReplicaAppended::All {
            end: PhysicalOffset(end),
        })
    }

    /// Starts the next file if the present one is full, and makes sure that the pages for the next `len` bytes are
    /// ready. Errors are those of [`Appender::room`].
    fn room_for_bytes(&self, state: &mut State, len: usize) -> Result<(), Option<Arc<Refusal>>> {
        let has_room = |current: &Current| current.writer.room() > 0;
        if !state.current.as_ref().is_some_and(has_room) {
            self.roll(state)?;
        }
        let current = state.current.as_ref().ok_or(None)?;
        self.ready(current, len)
    }
}
