//! Appends messages to the log (`CommitLog` of RocketMQ 4.9.8).
//!
//! Limits, lengths and body checksums are computed before the lock is taken ([`message`]). Under the lock, for at most
//! 64 messages or 256 KiB, each message gets its queue offset, its record is written to its final place and sealed, and then the
//! published end is moved once. Nothing there waits for a disk: another thread prepares files and pages
//! (`commit_log::preallocator`). If they are not ready, the caller gets a [`RoomTicket`] to wait with. There is no
//! allocation per message or batch once the scratch memory has grown.
//!
//! Lock order: the append lock, then the preallocator's state, then the log's file list. None of them is held during
//! I/O, with one exception: on file systems where messages are written by system calls (`io::real`), the append lock
//! is.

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

use self::current::Current;
use self::message::{AppendMessage, AppendOutcome, AppendResult, Limits, Prepared};
use self::queue_offsets::{QueueOffsets, has_number};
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

/// Maximum number of messages for which the lock is held.
const HOLD_MESSAGES: usize = 64;
/// Maximum number of bytes for which the lock is held. A single message or batch may be longer.
const HOLD_BYTES: usize = 256 * 1024;
/// One in this many holds of the lock is timed.
const TIME_ONE_IN: u64 = 64;

/// Result of an append.
#[derive(Debug)]
#[must_use = "messages may be left over"]
pub enum Appended {
    /// Every message has its outcome.
    All,
    /// There is no room yet for the next message. Those before it have their outcomes. Wait with the ticket, then
    /// append the rest.
    Waiting(RoomTicket),
}

/// Who notifies the threads that follow the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Notify {
    /// The append itself.
    Now,
    /// The caller, soon after the append.
    ByCaller,
}

/// Whose messages are appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Author<'a> {
    /// Messages for consumers.
    Producer,
    /// Copies of messages that have waited. These keep old files until they are copied, so a disk above its limit takes them, and
    /// so does a store whose `maxMessageSize` was lowered.
    Timer,
    /// A record of the broker's journal. It passes [`Gate::check_journal`], may be longer than `maxMessageSize`, and may use the
    /// room that is kept for it.
    Journal {
        /// The topic that the record deletes. Its queue offsets start at 0 right after the record.
        deletes: Option<&'a str>,
    },
}

/// Appends to the log.
#[derive(Debug)]
pub(crate) struct Appender {
    log: Arc<CommitLog>,
    preallocator: Arc<Preallocator>,
    gate: Arc<Gate>,
    counters: Arc<Counters>,
    clock: StoreClock,
    max_message_size: AtomicUsize,
    /// Bytes at the end of the last file that producers cannot use while there is no next file.
    kept_room: AtomicUsize,
    /// See [`crate::internal::reserve`].
    reserve: AtomicUsize,
    /// See [`crate::internal::lend_reserve`].
    lends_reserve: AtomicBool,
    state: Mutex<State>,
    started: Instant,
    /// The [`Appender::uptime_ms`] at which the lock was taken; 0 while it is free.
    held_since: AtomicI64,
}

#[derive(Debug)]
struct State {
    current: Option<Current>,
    queues: QueueOffsets,
    holds: u64,
    /// The records written under the present lock, for dispatch and index.
    written: Vec<RecentRecord>,
    /// The length of the last append for which the disk had no room.
    refused_len: usize,
}

impl State {
    /// Whether records of `len` bytes and an end mark fit into the current file.
    fn fits(&self, len: usize) -> bool {
        (self.current.as_ref()).is_some_and(|current| current.writer.room() >= len + BLANK_LEN)
    }

    /// Refuses all messages that were written under this lock. The next messages get their queue offsets.
    fn take_back(
        &mut self,
        messages: &[AppendMessage<'_>],
        outcomes: &mut [AppendOutcome],
        refusal: &Arc<Refusal>,
    ) {
        self.written.clear();
        for (message, outcome) in messages.iter().zip(outcomes).rev() {
            let Ok(result) = outcome else { continue };
            if has_number(message.sys_flag) {
                *self.queues.next(message.topic, message.queue_id) = result.queue_offset.get();
            }
            *outcome = Err(AppendError::NoNextFile(Arc::clone(refusal)));
        }
    }
}

/// Why the lock was released.
enum Hold {
    /// This many messages have their outcomes.
    Done(usize),
    /// As `Done`, but there is no room for the next message.
    NoRoom(usize),
}

thread_local! {
    /// Prepared messages of the last append. Kept to reuse the memory.
    static SCRATCH: RefCell<Vec<Prepared>> = const { RefCell::new(Vec::new()) };
}

impl Appender {
    /// Appends to the end of `log`, whose last file is `current`.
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
            kept_room: AtomicUsize::new(0),
            reserve: AtomicUsize::new(0),
            lends_reserve: AtomicBool::new(false),
            state: Mutex::new(State {
                current: current.map(|(file, writer)| Current { file, writer }),
                queues,
                holds: 0,
                written: Vec::new(),
                refused_len: 0,
            }),
            started: Instant::now(),
            held_since: AtomicI64::new(0),
        }
    }

    /// See [`crate::Store::append`].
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
        SCRATCH.with(|place| place.replace(scratch));
        appended
    }

    fn admits(&self, author: Author<'_>) -> Result<(), AppendError> {
        match author {
            Author::Producer => self.gate.check(),
            Author::Timer | Author::Journal { .. } => self.gate.check_journal(),
        }
    }

    fn append_prepared(
        &self,
        author: Author<'_>,
        messages: &[AppendMessage<'_>],
        prepared: &mut [Prepared],
        outcomes: &mut Vec<AppendOutcome>,
        notify: Notify,
    ) -> Appended {
        let (mut messages, mut prepared) = (messages, prepared);
        while !messages.is_empty() {
            if let Err(shut) = self.admits(author) {
                add(&self.counters.refused_messages, messages.len() as u64);
                outcomes.extend(messages.iter().map(|_| Err(shut.clone())));
                return Appended::All;
            }
            let ticket = self.preallocator.ticket();
            let (done, room) = match self.hold(author, messages, prepared, outcomes) {
                Hold::Done(done) => (done, true),
                Hold::NoRoom(done) => (done, false),
            };
            // While the caller waits for room, readers can already get what was stored.
            if done > 0 && (notify == Notify::Now || !room) {
                self.log.appended();
            }
            messages = messages.get(done..).unwrap_or_default();
            prepared = prepared.get_mut(done..).unwrap_or_default();
            if !room {
                add(&self.counters.room_waits, 1);
                return Appended::Waiting(ticket);
            }
        }
        Appended::All
    }

    /// Appends as many messages as may be appended while the lock is held once.
    fn hold(
        &self,
        author: Author<'_>,
        messages: &[AppendMessage<'_>],
        prepared: &mut [Prepared],
        outcomes: &mut Vec<AppendOutcome>,
    ) -> Hold {
        let mut guard = self.state.lock();
        if self.admits(author).is_err() {
            // The gate was shut while this thread waited for the lock. See `Appender::settled_end`.
            return Hold::Done(0);
        }
        let state = &mut *guard;
        let now = self.clock.now_ms();
        let taken = Instant::now();
        self.held_since
            .store(self.uptime_ms(taken), Ordering::Relaxed);
        state.holds += 1;
        let timer = state.holds.is_multiple_of(TIME_ONE_IN).then_some(taken);

        let first = outcomes.len();
        let (mut done, mut stored, mut bytes, mut refused) = (0, 0, 0, 0);
        let mut room = true;
        while let Some(unit) = unit_len(messages.get(done..).unwrap_or_default()) {
            let range = done..done + unit;
            let (Some(unit_messages), Some(unit_prepared)) =
                (messages.get(range.clone()), prepared.get_mut(range))
            else {
                break;
            };
            let len = fit_into_file(unit_prepared, self.log.file_size() as usize);
            let full = stored + unit > HOLD_MESSAGES || bytes + len > HOLD_BYTES;
            // All messages stored under one lock must be in the same file.
            if stored > 0 && (full || !state.fits(len)) {
                break;
            }
            match self.place(
                state,
                (author, now),
                unit_messages,
                unit_prepared,
                len,
                outcomes,
            ) {
                Placed::Stored => {
                    stored += unit;
                    bytes += len;
                }
                Placed::Refused => refused += unit,
                Placed::NoRoom => {
                    room = false;
                    break;
                }
            }
            done += unit;
        }
        if stored > 0
            && let Some(current) = &mut state.current
        {
            match current.publish() {
                Ok(()) => {
                    self.log.recent_records.add(&mut state.written);
                    self.log.publish(current.at(), now);
                    if let Author::Journal {
                        deletes: Some(topic),
                    } = author
                    {
                        state.queues.forget_topic(topic);
                    }
                    if !matches!(author, Author::Journal { .. }) {
                        add_locked(&self.counters.appended_messages, stored as u64);
                        add_locked(&self.counters.appended_bytes, bytes as u64);
                    }
                }
                Err(refusal) => {
                    let outcomes = outcomes.get_mut(first..).unwrap_or_default();
                    state.take_back(messages, outcomes, &refusal);
                    refused += stored;
                    stored = 0;
                }
            }
        }
        add_locked(&self.counters.append_holds, 1);
        if let Some(timer) = timer {
            let nanos = u64::try_from(timer.elapsed().as_nanos()).unwrap_or(u64::MAX);
            add_locked(&self.counters.append_hold_nanos, nanos);
            add_locked(&self.counters.append_holds_timed, 1);
        }
        self.held_since.store(0, Ordering::Relaxed);
        drop(guard);

        if refused > 0 {
            add(&self.counters.refused_messages, refused as u64);
        }
        if stored > 0 {
            self.preallocator.consumed(self.log.max_offset().get());
        }
        if room {
            Hold::Done(done)
        } else {
            Hold::NoRoom(done)
        }
    }

    /// Stores or refuses one message, or one whole batch.
    fn place(
        &self,
        state: &mut State,
        (author, now): (Author<'_>, i64),
        messages: &[AppendMessage<'_>],
        prepared: &mut [Prepared],
        len: usize,
        outcomes: &mut Vec<AppendOutcome>,
    ) -> Placed {
        let file_size = self.log.file_size() as u64;
        let refused = if prepared.iter().any(|prepared| prepared.refused.is_some()) {
            Some(AppendError::BatchRefused)
        } else if (len + BLANK_LEN) as u64 > file_size {
            Some(AppendError::LargerThanFile {
                len: len as u64,
                file_size,
            })
        } else {
            match self.room(state, author, len) {
                Ok(()) => None,
                Err(None) => return Placed::NoRoom,
                Err(Some(refusal)) => {
                    state.refused_len = len;
                    Some(AppendError::NoNextFile(refusal))
                }
            }
        };
        if let Some(error) = refused {
            let own =
                |prepared: &mut Prepared| prepared.refused.take().unwrap_or_else(|| error.clone());
            outcomes.extend(prepared.iter_mut().map(|prepared| Err(own(prepared))));
            return Placed::Refused;
        }
        let State {
            current: Some(current),
            queues,
            written: records,
            ..
        } = state
        else {
            return Placed::NoRoom;
        };
        for (message, prepared) in messages.iter().zip(prepared.iter()) {
            let message = &message.with_properties(prepared.cleaned.as_ref());
            let physical_offset = current.at();
            let next = queues.next(message.topic, message.queue_id);
            let in_queue = has_number(message.sys_flag);
            let queue_offset = if in_queue { *next } else { 0 };
            let mut fields = message.fields(prepared.body_hash.crc());
            fields.queue_offset = queue_offset;
            fields.physical_offset = physical_offset;
            fields.store_timestamp = now;
            let written = current.writer.next(prepared.len).map(|memory| {
                fields.encode_sealed_into(memory, prepared.seal_len, prepared.body_hash)
            });
            // Lengths were checked before the lock was taken, and room was checked just now.
            debug_assert!(
                matches!(written, Some(Ok(written)) if written == prepared.len),
                "{written:?}"
            );
            current.writer.advance(prepared.len);
            records.extend(
                prepared
                    .digest
                    .and_then(|digest| RecentRecord::of(&fields, digest, prepared.len)),
            );
            *next += i64::from(in_queue);
            outcomes.push(Ok(AppendResult {
                physical_offset: PhysicalOffset(physical_offset),
                queue_offset: QueueOffset(queue_offset),
                size: prepared.len as i32,
                store_timestamp: now,
            }));
        }
        Placed::Stored
    }

    /// Makes sure that `len` bytes and an end mark fit into ready pages of the current file. Starts the next file if
    /// this one is too full. Otherwise returns the reason, or `None` if there will be room soon.
    fn room(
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

    /// See [`crate::internal::lack_of_room`].
    pub(crate) fn lack_of_room(&self) -> Option<Arc<Refusal>> {
        // A health check must not hang with an append that a stalled disk holds up.
        let state = self.state.try_lock_for(Duration::from_millis(100))?;
        let checked = match &state.current {
            Some(current) => {
                self.check_room(current, Author::Producer, state.refused_len + BLANK_LEN)
            }
            None => self.preallocator.has_spare(self.log.max_offset().get()),
        };
        checked.err().flatten()
    }

    /// Checks that `len` more bytes leave the room that is kept from this author. Errors are those of [`Appender::room`].
    fn check_room(
        &self,
        current: &Current,
        author: Author<'_>,
        len: usize,
    ) -> Result<(), Option<Arc<Refusal>>> {
        let kept = self.kept_room.load(Ordering::Relaxed);
        let (kept, reserve) = match author {
            Author::Timer if self.lends_reserve.load(Ordering::Relaxed) => (kept / 2, 0),
            Author::Producer | Author::Timer => (kept, self.reserve.load(Ordering::Relaxed)),
            Author::Journal { .. } => (0, 0),
        };
        if current.writer.room() < len + kept
            && let Err(refusal @ Some(_)) = self.preallocator.has_spare(current.file.end())
        {
            return Err(refusal);
        }
        // A log of one file has nothing to delete, so it needs no reserve.
        if current.at() + (len + kept + reserve) as i64 > self.preallocator.limit()
            && reserve > 0
            && self.log.min_offset().get() < current.file.base
        {
            return Err(Some(self.preallocator.lack_of_room(&current.file)));
        }
        self.ready(current, len + BLANK_LEN)
    }

    /// See [`crate::LogStore::keep_room`].
    pub(crate) fn keep_room(&self, bytes: usize) {
        self.kept_room.store(bytes, Ordering::Relaxed);
    }

    /// See [`crate::internal::reserve`].
    pub(crate) fn reserve(&self, bytes: usize) {
        self.reserve.store(bytes, Ordering::Relaxed);
    }

    /// See [`crate::internal::lend_reserve`].
    pub(crate) fn lend_reserve(&self, lends: bool) {
        self.lends_reserve.store(lends, Ordering::Relaxed);
    }

    /// Checks that the pages for the next `len` bytes, or for the rest of the file, are ready. Errors are those of
    /// [`Appender::room`].
    fn ready(&self, current: &Current, len: usize) -> Result<(), Option<Arc<Refusal>>> {
        let end = (current.at() + len as i64).min(current.file.end());
        self.preallocator.ready(end)
    }

    /// Ends the current file and starts the next one. Errors are those of [`Appender::room`].
    fn roll(&self, state: &mut State) -> Result<(), Option<Arc<Refusal>>> {
        let base = match &mut state.current {
            Some(current) => {
                // Right after a start, no pages are ready: zeros are still to be written there and would overwrite the
                // mark.
                self.ready(current, BLANK_LEN)?;
                self.preallocator.has_spare(current.file.end())?;
                current.end_file()?;
                current.file.end()
            }
            None => {
                let end = self.log.max_offset().get();
                // The log of a slave without any byte could have started at any file. From now on it starts here.
                self.preallocator.begin_at(end);
                end
            }
        };
        let spare = self.preallocator.take_spare(base)?;
        self.log.push_file(Arc::clone(&spare.file));
        state.current = Some(Current::of(spare));
        self.log.publish(base, self.log.last_store_timestamp());
        add(&self.counters.rolls, 1);
        Ok(())
    }

    /// Sets the maximum length of a body.
    pub(crate) fn set_max_message_size(&self, bytes: usize) {
        self.max_message_size.store(bytes, Ordering::Relaxed);
    }

    /// How long the lock has been held, ms; 0 while it is free.
    pub(crate) fn held_ms(&self) -> i64 {
        match self.held_since.load(Ordering::Relaxed) {
            0 => 0,
            since => self.uptime_ms(Instant::now()) - since,
        }
    }

    /// Counts from 1. The time of day would not do: after a step of the clock the broker would seem busy, and refuse sends.
    fn uptime_ms(&self, now: Instant) -> i64 {
        1 + now.duration_since(self.started).as_millis() as i64
    }

    /// Calls `work` with the table of queue offsets.
    pub(crate) fn with_queues<R>(&self, work: impl FnOnce(&mut QueueOffsets) -> R) -> R {
        work(&mut self.state.lock().queues)
    }

    /// The end of the log. No message can follow it while the gate stays shut.
    pub(crate) fn settled_end(&self) -> PhysicalOffset {
        let _no_append = self.state.lock();
        self.log.max_offset()
    }

    /// Drops the writer, so that nothing can be appended any more.
    pub(crate) fn close(&self) {
        self.state.lock().current = None;
    }
}

enum Placed {
    Stored,
    Refused,
    NoRoom,
}

/// Returns the bytes of messages that are stored together. A batch that fits into a file only without seals does without them.
fn fit_into_file(unit: &mut [Prepared], file_size: usize) -> usize {
    let len = |unit: &[Prepared]| unit.iter().map(|prepared| prepared.len).sum::<usize>();
    if len(unit) + BLANK_LEN > file_size {
        for prepared in unit.iter_mut() {
            prepared.len -= std::mem::take(&mut prepared.seal_len);
        }
    }
    len(unit)
}

/// Number of messages at the front that must be stored together: one, or a whole batch.
fn unit_len(messages: &[AppendMessage<'_>]) -> Option<usize> {
    let (_, rest) = messages.split_first()?;
    Some(
        1 + rest
            .iter()
            .take_while(|message| message.joins_previous)
            .count(),
    )
}
