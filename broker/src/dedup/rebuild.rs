//! Fills the windows with the messages that this process has not taken from producers itself. A slave follows its log all the time,
//! so little is left to read when it becomes master. A log is cut only at a start, so no entry outlives its record that way.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::message::{MessageView, RecordRef};
use minimq_store::StoreError;
use minimq_store::commit_log::scanner::LogScanner;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::base::{Mutex, in_thread};

use super::identity::{Identity, WAITING_TOPICS, as_appended};
use super::newest_first::NewestFirst;
use super::window::{Entry, Window};
use super::{Dedup, window_ms};

const TICK: Duration = Duration::from_millis(250);
/// Sends wait only during this first part of a round, since they hold up their connections. Stock producers give up after 3 s.
const LONGEST_WAIT: Duration = Duration::from_secs(2);

/// What sends and the task that reads the log know of each other.
#[derive(Default)]
pub(super) struct Rebuild {
    /// A send waits for a round.
    pub(super) wanted: Notify,
    /// A round has succeeded.
    pub(super) done: Notify,
    /// When the first round after the last successful one began.
    begun: Mutex<Option<Instant>>,
    /// Why the last round has failed.
    failure: Mutex<Option<String>>,
}

impl Rebuild {
    /// Until when a send may wait for its window.
    pub(super) fn deadline(&self) -> Instant {
        self.begun.lock().unwrap_or_else(Instant::now) + LONGEST_WAIT
    }
}

impl Dedup {
    /// Why repeats cannot be recognised, if so.
    pub(crate) fn trouble(&self) -> Option<String> {
        let failure = self.rebuild.failure.lock().clone()?;
        Some(format!(
            "topics with dedup.window take no messages until their recent ones can be read, or the attribute is removed: {failure}"
        ))
    }

    /// Keeps the windows in step with the topics, the log and the time, until the broker stops.
    pub(crate) async fn keep_windows(self: Arc<Self>, stopping: CancellationToken) {
        let mut known_version = None;
        loop {
            let version = self.log.tables().topics.version();
            let has_changed = known_version.replace(version) != Some(version);
            if has_changed || !self.windows.lock().is_empty() {
                self.rebuild.begun.lock().get_or_insert_with(Instant::now);
                let dedup = self.clone();
                let stopping = stopping.clone();
                let failure = match in_thread(move || dedup.round(has_changed, &stopping)).await {
                    Ok(outcome) => outcome.err().map(|error| error.to_string()),
                    Err(error) => Some(error.to_string()),
                };
                if failure.is_some() {
                    known_version = None;
                } else {
                    *self.rebuild.begun.lock() = None;
                    self.rebuild.done.notify_waiters();
                }
                *self.rebuild.failure.lock() = failure;
            }
            tokio::select! {
                biased;
                () = stopping.cancelled() => return,
                () = self.rebuild.wanted.notified() => known_version = None,
                () = sleep(TICK) => {}
            }
        }
    }

    fn round(
        &self,
        have_topics_changed: bool,
        stopping: &CancellationToken,
    ) -> Result<(), StoreError> {
        if have_topics_changed {
            let topics = &self.log.tables().topics;
            let names = topics.names_with(|extras| window_ms(extras).is_some());
            let lengths_ms = names
                .into_iter()
                .filter_map(|topic| {
                    let length_ms = topics.read_extras(&topic, window_ms)??;
                    Some((topic, length_ms))
                })
                .collect();
            self.windows.lock().set_topics(lengths_ms);
        }
        let limit = usize::try_from(self.log.config().max_dedup_bytes.0).unwrap_or(usize::MAX);
        self.windows.lock().set_limit(limit);
        self.windows
            .lock()
            .expire(self.clock.now_ms(), self.store.log().min_offset().get());
        self.follow_log()?;
        self.load_new_windows(stopping)
    }

    /// Brings the loaded windows to the end of the log.
    fn follow_log(&self) -> Result<(), StoreError> {
        let end = self.log.end();
        let leads = self.check_leads().is_ok() && !self.log.must_restore();
        let windows = self.windows.lock();
        let from = windows.noted_below;
        let has_loaded = windows.iter().any(|(_, window)| window.is_loaded());
        drop(windows);
        let is_noted_by_sends = leads && from >= self.slaves.end_at_start();
        if has_loaded && !is_noted_by_sends {
            self.scan(from..end, |identity, record| {
                let at = record.physical_offset();
                let mut windows = self.windows.lock();
                // Sends may have begun to note their messages meanwhile.
                if at >= windows.noted_below
                    && windows.get(identity.topic).is_some_and(Window::is_loaded)
                {
                    windows.push_newest(identity.topic, self.entry_of(identity, record));
                    windows.noted_below = at + record.size() as i64;
                }
            })?;
        }
        let mut windows = self.windows.lock();
        windows.noted_below = windows.noted_below.max(end);
        Ok(())
    }

    fn load_new_windows(&self, stopping: &CancellationToken) -> Result<(), StoreError> {
        let now_ms = self.clock.now_ms();
        let windows = self.windows.lock();
        let end = windows.noted_below;
        let begins_ms: BTreeMap<String, i64> = windows
            .iter()
            .filter(|(_, window)| !window.is_loaded())
            .map(|(topic, window)| (topic.to_owned(), now_ms - window.length_ms))
            .collect();
        drop(windows);
        if begins_ms.is_empty() {
            return Ok(());
        }
        // What slaves have not confirmed is in no queue yet, and is the most likely to be sent again.
        let dispatched = self.store.dispatcher().position().get().min(end);
        self.scan(dispatched..end, |identity, record| {
            if begins_ms.contains_key(identity.topic) {
                self.windows
                    .lock()
                    .push_newest(identity.topic, self.entry_of(identity, record));
            }
        })?;
        self.load_from_queues(begins_ms.clone(), dispatched, stopping)?;
        if stopping.is_cancelled() {
            return Ok(());
        }
        let mut log_begins_ms = 0;
        if self.store.log().min_offset().get() > 0 {
            log_begins_ms = self.store.reader().earliest_time_of_all()?.unwrap_or(0);
        }
        for topic in begins_ms.keys() {
            if let Some(window) = self.windows.lock().get_mut(topic) {
                window.lacks_until(log_begins_ms);
                window.finish_loading();
            }
        }
        Ok(())
    }

    /// Adds the messages below a log offset. `begins_ms` has the topics, each with the time at which its window begins.
    fn load_from_queues(
        &self,
        mut begins_ms: BTreeMap<String, i64>,
        below: i64,
        stopping: &CancellationToken,
    ) -> Result<(), StoreError> {
        let earliest_ms = begins_ms.values().copied().min();
        let topics = begins_ms.keys().map(String::as_str).chain(WAITING_TOPICS);
        let mut queues =
            NewestFirst::new(topics.flat_map(|topic| self.store.queues().of_topic(topic)))?;
        while !begins_ms.is_empty() && !stopping.is_cancelled() {
            let chunk = queues.next_chunk()?;
            if chunk.is_empty() {
                break;
            }
            // In the order of the log, neighbours take one read.
            let places: Vec<_> = chunk.iter().rev().map(|(place, _)| *place).collect();
            let records = self.store.reader().records(&places)?;
            for (record, (_, queue)) in records.into_iter().rev().zip(chunk) {
                let record = record.and_then(|record| MessageView::parse(record).ok());
                let Some(record) = record.filter(|record| record.physical_offset() < below) else {
                    continue;
                };
                let stored_ms = record.store_timestamp();
                let queue_begins_ms = if WAITING_TOPICS.contains(&record.topic()) {
                    earliest_ms
                } else {
                    begins_ms.get(record.topic()).copied()
                };
                if queue_begins_ms.is_none_or(|begin_ms| stored_ms < begin_ms) {
                    queues.close(queue);
                }
                if let Some(identity) = Identity::of(&as_appended(&record))
                    && let Some(begin_ms) = begins_ms.get(identity.topic)
                {
                    let entry = self.entry_of(identity, &record);
                    let mut windows = self.windows.lock();
                    if stored_ms >= *begin_ms {
                        if !windows.push_oldest(identity.topic, entry) {
                            begins_ms.remove(identity.topic);
                        }
                    } else if let Some(window) = windows.get_mut(identity.topic) {
                        // It is missed if the window is made longer.
                        window.lacks_until(stored_ms);
                    }
                }
            }
        }
        Ok(())
    }

    fn entry_of<B: AsRef<[u8]>>(&self, identity: Identity<'_>, record: &MessageView<B>) -> Entry {
        Entry::new(
            identity.hash(&self.hasher),
            record.physical_offset(),
            record.store_timestamp(),
        )
    }

    /// Visits the records of a part of the log that have an identity.
    fn scan(
        &self,
        range: Range<i64>,
        mut visit: impl FnMut(Identity<'_>, &RecordRef<'_>),
    ) -> Result<(), StoreError> {
        let log = self.store.log();
        let mut scan_part = |from: i64, end: i64| {
            LogScanner::over(log.clone(), from.max(log.min_offset().get())).each(end, |record| {
                if let Some(identity) = Identity::of(&as_appended(record)) {
                    visit(identity, record);
                }
                Ok(())
            })
        };
        // A scan that meets a damaged head would skip the rest of that file.
        let mut from = range.start;
        for damaged in self.store.log_store().damage().ranges() {
            scan_part(from, damaged.from.get().min(range.end))?;
            from = from.max(damaged.to.get());
        }
        scan_part(from, range.end)
    }
}
