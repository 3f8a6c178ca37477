//! Appends messages to the log (`CommitLog` of RocketMQ 4.9.8).
//!
//! Limits, lengths and body checksums are computed before the append lock is taken ([`message`]). The lock is held for
//! at most 64 messages or 256 KiB at a time. Under it, each message gets its queue offset, and its record is written to
//! its final position and checksummed. Then the records are published together.
//!
//! An append does not wait for the disk. If it finds no room, the caller waits on a [`RoomTicket`] and retries. If the
//! disk is full, the append is refused. There is no allocation per message or batch once the scratch memory has grown.
//!
//! A *unit* is stored or refused as a whole: one message, or one client batch.
//!
//! Lock order: the append lock, then the preallocator's state, then the log's file list. None of them is held during
//! I/O, with one exception: on file systems where records are written with system calls instead of through a memory map
//! (`io::real`), the write happens under the append lock.

mod current;
pub mod message;
pub(crate) mod queue_offsets;
mod replica;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use minimq_protocol::message::BLANK_LEN;
use parking_lot::Mutex;

use self::current::ActiveFile;
use self::message::{AppendMessage, AppendOutcome, AppendResult, Limits, PreparedMessage};
use self::queue_offsets::{QueueOffsets, has_queue_offset};
pub use self::replica::{ReplicaAppended, whole_len};
use crate::clock::StoreClock;
use crate::commit_log::CommitLog;
use crate::commit_log::file::LogFile;
use crate::commit_log::preallocator::{Preallocator, RoomTicket};
use crate::counters::{Counters, add, add_locked};
use crate::error::{AppendError, Refusal};
use crate::gate::Gate;
use crate::offset::{PhysicalOffset, QueueOffset};
use crate::recent_records::RecentRecord;
use crate::region::RegionWriter;

const MAX_MESSAGES_PER_LOCK: usize = 64;
/// The most bytes that are appended in one hold of the lock. A longer unit is appended alone.
const MAX_BYTES_PER_LOCK: usize = 256 * 1024;
/// The lock's hold time is measured for one in this many acquisitions.
const LOCK_TIMING_INTERVAL: u64 = 64;

#[derive(Debug)]
#[must_use = "messages may be left over"]
pub enum Appended {
    /// Every message has its outcome.
    All,
    /// There is no room yet for the next message. Those before it have their outcomes. Wait with the ticket, then
    /// append the rest.
    Waiting(RoomTicket),
}

/// Who wakes the background threads that wait for new records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Notify {
    /// The append itself.
    Now,
    /// The caller, soon after the append.
    ByCaller,
}

/// The source of an append, which decides the limits that apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Author<'a> {
    /// Messages for consumers.
    Producer,
    /// The broker's copies of waiting messages. They are accepted even if the disk is above its usage limit or
    /// `maxMessageSize` was lowered, because an old log file cannot be deleted until its waiting messages are copied.
    Timer,
    /// A record of the broker's journal. It is admitted by [`Gate::check_journal`], may be longer than
    /// `maxMessageSize`, and may use the space that is withheld from producers.
    Journal {
        /// The topic whose deletion the record describes, if any. Right after the record, that topic's queue offsets
        /// restart at 0.
        deletes: Option<&'a str>,
    },
}

#[derive(Debug)]
pub(crate) struct Appender {
    log: Arc<CommitLog>,
    preallocator: Arc<Preallocator>,
    gate: Arc<Gate>,
    counters: Arc<Counters>,
    clock: StoreClock,
    max_message_size: AtomicUsize,
    /// See `check_room`.
    journal_headroom: AtomicUsize,
    /// See `check_room`.
    reserved_bytes: AtomicUsize,
    /// Whether appends of `Author::Timer` may currently use the reserved bytes.
    timer_may_use_reserve: AtomicBool,
    state: Mutex<State>,
    started: Instant,
    /// The [`Appender::uptime_ms`] at which the append lock was taken; 0 while it is free.
    locked_since_ms: AtomicI64,
}

#[derive(Debug)]
struct State {
    current: Option<ActiveFile>,
    queues: QueueOffsets,
    lock_acquisitions: u64,
    /// The records written since the lock was taken, for the cache of recent records.
    written: Vec<RecentRecord>,
    /// The length of the last append that was refused for lack of disk space.
    refused_len: usize,
}

impl State {
    fn fits(&self, len: usize) -> bool {
        (self.current.as_ref()).is_some_and(|current| current.writer.room() >= len + BLANK_LEN)
    }

    /// Turns the outcomes of all messages written since the lock was taken into errors, and frees their queue offsets
    /// for reuse.
    fn roll_back(
        &mut self,
        messages: &[AppendMessage<'_>],
        outcomes: &mut [AppendOutcome],
        refusal: &Arc<Refusal>,
    ) {
        self.written.clear();
        for (message, outcome) in messages.iter().zip(outcomes).rev() {
            let Ok(result) = outcome else { continue };
            if has_queue_offset(message.sys_flag) {
                *self.queues.next_mut(message.topic, message.queue_id) = result.queue_offset.get();
            }
            *outcome = Err(AppendError::NoNextFile(Arc::clone(refusal)));
        }
    }
}

enum LockedAppend {
    /// This many messages have their outcomes.
    Done(usize),
    /// As `Done`, but there is no room for the next message.
    NoRoom(usize),
}

thread_local! {
    /// Kept between appends to reuse the memory.
    static SCRATCH: RefCell<Vec<PreparedMessage>> = const { RefCell::new(Vec::new()) };
}

impl Appender {
    /// `current` is the last file of `log`.
    pub(crate) fn new(
        log: Arc<CommitLog>,
        preallocator: Arc<Preallocator>,
        gate: Arc<Gate>,
        clock: StoreClock,
        max_message_size: usize,
        current: Option<(Arc<LogFile>, RegionWriter)>,
        queues: QueueOffsets,
    ) -> Self {
        Self {
            counters: Arc::clone(&log.counters),
            log,
            preallocator,
            gate,
            clock,
            max_message_size: AtomicUsize::new(max_message_size),
            journal_headroom: AtomicUsize::new(0),
            reserved_bytes: AtomicUsize::new(0),
            timer_may_use_reserve: AtomicBool::new(false),
            state: Mutex::new(State {
                current: current.map(|(file, writer)| ActiveFile { file, writer }),
                queues,
                lock_acquisitions: 0,
                written: Vec::new(),
                refused_len: 0,
            }),
            started: Instant::now(),
            locked_since_ms: AtomicI64::new(0),
        }
    }

    /// See [`crate::LogStore::append_as`].
    pub(crate) fn append(
        &self,
        author: Author<'_>,
        messages: &[AppendMessage<'_>],
        outcomes: &mut Vec<AppendOutcome>,
        notify: Notify,
    ) -> Appended {
        let mut scratch = SCRATCH.with(RefCell::take);
        let limits = Limits {
            max_message_size: match author {
                Author::Producer => self.max_message_size.load(Ordering::Relaxed),
                Author::Timer | Author::Journal { .. } => usize::MAX,
            },
            file_size: usize::try_from(self.log.file_size()).unwrap_or(usize::MAX),
        };
        scratch.clear();
        scratch.extend(messages.iter().map(|message| message.prepare(limits)));
        let appended = self.append_prepared(author, messages, &mut scratch, outcomes, notify);
        scratch.clear();
        SCRATCH.with(|cell| cell.replace(scratch));
        appended
    }

    fn check_admission(&self, author: Author<'_>) -> Result<(), AppendError> {
        match author {
            Author::Producer => self.gate.check().and_then(|()| self.gate.check_fence()),
            Author::Timer => self
                .gate
                .check_journal()
                .and_then(|()| self.gate.check_fence()),
            Author::Journal { .. } => self.gate.check_journal(),
        }
    }

    /// Takes the lock repeatedly, until all messages have an outcome or there is no room.
    fn append_prepared(
        &self,
        author: Author<'_>,
        messages: &[AppendMessage<'_>],
        prepared: &mut [PreparedMessage],
        outcomes: &mut Vec<AppendOutcome>,
        notify: Notify,
    ) -> Appended {
        let (mut messages, mut prepared) = (messages, prepared);
        while !messages.is_empty() {
            if let Err(error) = self.check_admission(author) {
                add(&self.counters.refused_messages, messages.len() as u64);
                outcomes.extend(messages.iter().map(|_| Err(error.clone())));
                return Appended::All;
            }
            // Take the ticket before checking for room, so that a waiting caller cannot miss room that appears in
            // between.
            let ticket = self.preallocator.ticket();
            let (done, has_room) =
                match self.append_under_lock(author, messages, prepared, outcomes) {
                    LockedAppend::Done(done) => (done, true),
                    LockedAppend::NoRoom(done) => (done, false),
                };
            // While the caller waits for room, readers can already get what was stored.
            if done > 0 && (notify == Notify::Now || !has_room) {
                self.log.notify_appended();
            }
            messages = messages.get(done..).unwrap_or_default();
            prepared = prepared.get_mut(done..).unwrap_or_default();
            if !has_room {
                add(&self.counters.room_waits, 1);
                return Appended::Waiting(ticket);
            }
        }
        Appended::All
    }

    fn append_under_lock(
        &self,
        author: Author<'_>,
        messages: &[AppendMessage<'_>],
        prepared: &mut [PreparedMessage],
        outcomes: &mut Vec<AppendOutcome>,
    ) -> LockedAppend {
        let mut guard = self.state.lock();
        if self.check_admission(author).is_err() {
            // The gate was shut while this thread waited for the lock. Append nothing, because `quiesced_end` may
            // already have reported the log's final end. The caller's loop then refuses the messages.
            return LockedAppend::Done(0);
        }
        let state = &mut *guard;
        let now = self.clock.now_ms();
        let locked_at = Instant::now();
        self.locked_since_ms
            .store(self.uptime_ms(locked_at), Ordering::Relaxed);
        state.lock_acquisitions += 1;
        let timed_since = state
            .lock_acquisitions
            .is_multiple_of(LOCK_TIMING_INTERVAL)
            .then_some(locked_at);

        let first_outcome = outcomes.len();
        // Counts of messages.
        let (mut done, mut stored, mut refused) = (0, 0, 0);
        let mut bytes = 0;
        let mut has_room = true;
        while let Some(count) = messages_in_first_unit(messages.get(done..).unwrap_or_default()) {
            let range = done..done + count;
            let (Some(unit_messages), Some(unit_prepared)) =
                (messages.get(range.clone()), prepared.get_mut(range))
            else {
                break;
            };
            let len = fit_unit_to_file(unit_prepared, self.log.file_size() as usize);
            let exceeds_lock_limit =
                stored + count > MAX_MESSAGES_PER_LOCK || bytes + len > MAX_BYTES_PER_LOCK;
            // All messages stored under one lock must be in the same file.
            if stored > 0 && (exceeds_lock_limit || !state.fits(len)) {
                break;
            }
            match self.append_unit(
                state,
                (author, now),
                unit_messages,
                unit_prepared,
                len,
                outcomes,
            ) {
                UnitOutcome::Stored => {
                    stored += count;
                    bytes += len;
                }
                UnitOutcome::Refused => refused += count,
                UnitOutcome::NoRoom => {
                    has_room = false;
                    break;
                }
            }
            done += count;
        }
        if stored > 0
            && let Err(refusal) = self.publish_written(state, (author, now), stored, bytes)
        {
            let outcomes = outcomes.get_mut(first_outcome..).unwrap_or_default();
            state.roll_back(messages, outcomes, &refusal);
            refused += stored;
            stored = 0;
        }
        add_locked(&self.counters.append_holds, 1);
        if let Some(timed_since) = timed_since {
            let nanos = u64::try_from(timed_since.elapsed().as_nanos()).unwrap_or(u64::MAX);
            add_locked(&self.counters.append_hold_nanos, nanos);
            add_locked(&self.counters.append_holds_timed, 1);
        }
        self.locked_since_ms.store(0, Ordering::Relaxed);
        drop(guard);

        if refused > 0 {
            add(&self.counters.refused_messages, refused as u64);
        }
        if stored > 0 {
            self.preallocator.on_appended(self.log.max_offset().get());
        }
        if has_room {
            LockedAppend::Done(done)
        } else {
            LockedAppend::NoRoom(done)
        }
    }

    /// Publishes the `count` records, of `bytes` in total, that were written since the lock was taken. After an error,
    /// the caller must roll them back.
    #[inline(always)]
    fn publish_written(
        &self,
        state: &mut State,
        (author, now): (Author<'_>, i64),
        count: usize,
        bytes: usize,
    ) -> Result<(), Arc<Refusal>> {
        let Some(current) = &mut state.current else {
            return Ok(());
        };
        current.publish()?;
        self.log.recent_records.add(&mut state.written);
        self.log.publish(current.next_offset(), now);
        if let Author::Journal {
            deletes: Some(topic),
        } = author
        {
            state.queues.forget_topic(topic);
        }
        if !matches!(author, Author::Journal { .. }) {
            add_locked(&self.counters.appended_messages, count as u64);
            add_locked(&self.counters.appended_bytes, bytes as u64);
        }
        Ok(())
    }

    /// `len` is the length of the unit's records, and `now` becomes their store time.
    fn append_unit(
        &self,
        state: &mut State,
        (author, now): (Author<'_>, i64),
        messages: &[AppendMessage<'_>],
        prepared: &mut [PreparedMessage],
        len: usize,
        outcomes: &mut Vec<AppendOutcome>,
    ) -> UnitOutcome {
        let file_size = self.log.file_size() as u64;
        let refused = if prepared.iter().any(|prepared| prepared.refused.is_some()) {
            Some(AppendError::BatchRefused)
        } else if (len + BLANK_LEN) as u64 > file_size {
            Some(AppendError::LargerThanFile {
                len: len as u64,
                file_size,
            })
        } else {
            match self.ensure_room(state, author, len) {
                Ok(()) => None,
                Err(None) => return UnitOutcome::NoRoom,
                Err(Some(refusal)) => {
                    state.refused_len = len;
                    Some(AppendError::NoNextFile(refusal))
                }
            }
        };
        if let Some(error) = refused {
            // An invalid message reports its own error. The other messages of the unit get the shared one.
            let error_of = |prepared: &mut PreparedMessage| {
                prepared.refused.take().unwrap_or_else(|| error.clone())
            };
            outcomes.extend(prepared.iter_mut().map(|prepared| Err(error_of(prepared))));
            return UnitOutcome::Refused;
        }
        let State {
            current: Some(current),
            queues,
            written: recent_records,
            ..
        } = state
        else {
            return UnitOutcome::NoRoom;
        };
        for (message, prepared) in messages.iter().zip(prepared.iter()) {
            let message = &message.with_properties(prepared.cleaned_properties.as_ref());
            let physical_offset = current.next_offset();
            let next_queue_offset = queues.next_mut(message.topic, message.queue_id);
            let in_queue = has_queue_offset(message.sys_flag);
            let queue_offset = if in_queue { *next_queue_offset } else { 0 };
            let mut fields = message.fields(prepared.body_hash.crc());
            fields.queue_offset = queue_offset;
            fields.physical_offset = physical_offset;
            fields.store_timestamp = now;
            let written = current.writer.next(prepared.len).map(|memory| {
                fields.encode_sealed_into(memory, prepared.checksum_len, prepared.body_hash)
            });
            // Lengths were checked before the lock was taken, and room was checked just now.
            debug_assert!(
                matches!(written, Some(Ok(written)) if written == prepared.len),
                "{written:?}"
            );
            current.writer.advance(prepared.len);
            recent_records.extend(
                prepared
                    .digest
                    .and_then(|digest| RecentRecord::of(&fields, digest, prepared.len)),
            );
            *next_queue_offset += i64::from(in_queue);
            outcomes.push(Ok(AppendResult {
                physical_offset: PhysicalOffset(physical_offset),
                queue_offset: QueueOffset(queue_offset),
                size: prepared.len as i32,
                store_timestamp: now,
            }));
        }
        UnitOutcome::Stored
    }

    /// Makes sure that `len` bytes and an end mark fit into the current file, and that their pages are ready. Starts
    /// the next file if necessary. `Err(None)` means that the preallocator is still working, so the caller should wait.
    /// `Err(Some(_))` means that the append is refused.
    fn ensure_room(
        &self,
        state: &mut State,
        author: Author<'_>,
        len: usize,
    ) -> Result<(), Option<Arc<Refusal>>> {
        if !state.fits(len) {
            self.roll(state)?;
        }
        self.check_room(state.current.as_ref().ok_or(None)?, author, len)
    }

    /// Why the log has no space for a producer's message, for health checks. `None` if it has space, or if the lock is
    /// not free in time.
    pub(crate) fn no_space_refusal(&self) -> Option<Arc<Refusal>> {
        // A health check must not hang behind an append that is blocked on a stalled disk.
        let state = self.state.try_lock_for(Duration::from_millis(100))?;
        let checked = match &state.current {
            Some(current) => {
                // The log counts as full until the last refused append would fit.
                self.check_room(current, Author::Producer, state.refused_len + BLANK_LEN)
            }
            None => self.preallocator.check_spare(self.log.max_offset().get()),
        };
        checked.err().flatten()
    }

    /// Checks that `len` more bytes can be written without using space that is withheld from this author. Errors are
    /// those of `Appender::ensure_room`.
    ///
    /// A broker with a full disk must still be able to change its metadata and to free space, and both need appends. So
    /// two amounts are withheld from producers:
    ///
    /// - The *headroom*, at the end of the current file, lets the journal go on if no next file can be created.
    /// - The *reserve*, on the disk, is for the records that must be rewritten before the oldest file can be deleted.
    ///
    /// The journal may use both. `Author::Timer` may use the reserve and half of the headroom while it copies messages
    /// out of the oldest file, and is otherwise treated like a producer.
    fn check_room(
        &self,
        current: &ActiveFile,
        author: Author<'_>,
        len: usize,
    ) -> Result<(), Option<Arc<Refusal>>> {
        let headroom = self.journal_headroom.load(Ordering::Relaxed);
        // The amounts that are withheld from this author.
        let (headroom, reserve) = match author {
            Author::Timer if self.timer_may_use_reserve.load(Ordering::Relaxed) => {
                (headroom / 2, 0)
            }
            Author::Producer | Author::Timer => {
                (headroom, self.reserved_bytes.load(Ordering::Relaxed))
            }
            Author::Journal { .. } => (0, 0),
        };
        // Refuse an append that would use the journal's headroom, but only if creating the next file has failed, not if
        // that file is still being created.
        if current.writer.room() < len + headroom
            && let Err(refusal @ Some(_)) = self.preallocator.check_spare(current.file.end())
        {
            return Err(refusal);
        }
        let needed_end = current.next_offset() + (len + headroom + reserve) as i64;
        // The reserve serves to free the oldest file, so it does not apply while the current file is the only one.
        if needed_end > self.preallocator.space_limit()
            && reserve > 0
            && self.log.min_offset().get() < current.file.base
        {
            return Err(Some(self.preallocator.no_space_refusal(&current.file)));
        }
        self.check_pages_ready(current, len + BLANK_LEN)
    }

    pub(crate) fn set_journal_headroom(&self, bytes: usize) {
        self.journal_headroom.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn set_reserved_bytes(&self, bytes: usize) {
        self.reserved_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn set_timer_may_use_reserve(&self, allowed: bool) {
        self.timer_may_use_reserve.store(allowed, Ordering::Relaxed);
    }

    /// Checks that the pages for the next `len` bytes, or for the rest of the file, are ready. Errors are those of
    /// `Appender::ensure_room`.
    fn check_pages_ready(
        &self,
        current: &ActiveFile,
        len: usize,
    ) -> Result<(), Option<Arc<Refusal>>> {
        let end = (current.next_offset() + len as i64).min(current.file.end());
        self.preallocator.check_ready(end)
    }

    /// Ends the current file, and makes the spare the current one. Errors are those of `Appender::ensure_room`.
    fn roll(&self, state: &mut State) -> Result<(), Option<Arc<Refusal>>> {
        let base = match &mut state.current {
            Some(current) => {
                // The end mark needs a prepared page too. Right after startup the preallocator has yet to zero the
                // pages, and would overwrite a mark written before that.
                self.check_pages_ready(current, BLANK_LEN)?;
                self.preallocator.check_spare(current.file.end())?;
                current.end_file()?;
                current.file.end()
            }
            None => {
                let end = self.log.max_offset().get();
                // The log has no file yet. On a slave it may start at any file boundary, so tell the preallocator
                // where.
                self.preallocator.begin_at(end);
                end
            }
        };
        let next_file = self.preallocator.take_spare(base)?;
        self.log.push_file(Arc::clone(&next_file.file));
        state.current = Some(ActiveFile::of(next_file));
        self.log.publish(base, self.log.last_store_timestamp());
        add(&self.counters.rolls, 1);
        Ok(())
    }

    pub(crate) fn set_max_message_size(&self, bytes: usize) {
        self.max_message_size.store(bytes, Ordering::Relaxed);
    }

    /// How long the lock has been held, ms; 0 while it is free.
    pub(crate) fn held_ms(&self) -> i64 {
        match self.locked_since_ms.load(Ordering::Relaxed) {
            0 => 0,
            since => self.uptime_ms(Instant::now()) - since,
        }
    }

    /// Monotonic milliseconds, counted from 1 because 0 means "not locked". With wall-clock time, a step of the clock
    /// would make the broker seem busy and refuse sends.
    fn uptime_ms(&self, now: Instant) -> i64 {
        1 + now.duration_since(self.started).as_millis() as i64
    }

    pub(crate) fn with_queues<R>(&self, work: impl FnOnce(&mut QueueOffsets) -> R) -> R {
        work(&mut self.state.lock().queues)
    }

    /// Waits for a running append, and returns the end of the log. No message can follow while the gate stays shut.
    pub(crate) fn quiesced_end(&self) -> PhysicalOffset {
        let _no_append = self.state.lock();
        self.log.max_offset()
    }

    /// Drops the writer, so that nothing can be appended any more.
    pub(crate) fn close(&self) {
        self.state.lock().current = None;
    }
}

enum UnitOutcome {
    Stored,
    Refused,
    NoRoom,
}

/// Drops the seals, which are optional, if the unit's records would not fit into one file with them. Returns the
/// records' total length.
fn fit_unit_to_file(unit: &mut [PreparedMessage], file_size: usize) -> usize {
    let len = |unit: &[PreparedMessage]| unit.iter().map(|prepared| prepared.len).sum::<usize>();
    if len(unit) + BLANK_LEN > file_size {
        for prepared in unit.iter_mut() {
            prepared.len -= std::mem::take(&mut prepared.checksum_len);
        }
    }
    len(unit)
}

fn messages_in_first_unit(messages: &[AppendMessage<'_>]) -> Option<usize> {
    let (_, rest) = messages.split_first()?;
    Some(
        1 + rest
            .iter()
            .take_while(|message| message.joins_previous)
            .count(),
    )
}
