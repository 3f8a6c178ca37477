//! The background task that maintains the windows.
//!
//! The send path indexes the messages that it stores. This task indexes all other messages, and expires old entries. It
//! works in two directions from `indexed_below`, a log offset that all windows share:
//!
//! - Backwards, it *loads* a new window from the messages already stored below that offset.
//! - Forwards, it *follows* the log and advances that offset. A slave does so all the time, so that it has little left
//!   to read when it becomes master.
//!
//! The log is truncated only at startup, before any window exists, so truncation leaves no stale entries.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::message::{MessageView, RecordRef};
use minimq_store::StoreError;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::base::{Mutex, in_thread};
use crate::log::records::scan_skipping_damage;

use super::identity::{Identity, as_appended};
use super::load::WindowLoad;
use super::window::Entry;
use super::{Dedup, Rule};

const TICK: Duration = Duration::from_millis(250);
/// How long sends wait for a window, counted from the start of its load. This is below the 3 s timeout of RocketMQ's
/// producers, so they have time to try another broker.
const MAX_LOAD_WAIT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Rebuild {
    /// Notified by a send that needs a window, to start the task's next round at once.
    round_requested: Notify,
    round_finished: Notify,
    /// The topics whose windows are loading, each with the time at which that began.
    loading: Mutex<BTreeMap<String, Instant>>,
}

impl Rebuild {
    fn loading_topics(&self) -> BTreeSet<String> {
        self.loading.lock().keys().cloned().collect()
    }
}

impl Dedup {
    /// Whether sends to the topic cannot be checked for duplicates yet: it needs a window, and that is not loaded, or
    /// does not yet cover the whole log that this broker had when it became master.
    pub(crate) fn is_loading(&self, topic: &str) -> bool {
        self.rule_of(topic).is_some_and(|rule| {
            let windows = self.windows.lock();
            (rule != Rule::OwnIds || windows.requested.contains(topic))
                && self.complete_window(&windows, topic, rule).is_none()
        })
    }

    /// Has the topic's window loaded at once, unless it is complete.
    pub(crate) fn request_window(&self, topic: &str) {
        self.windows.lock().requested.insert(topic.to_owned());
        if self.is_loading(topic) {
            self.rebuild.round_requested.notify_one();
        }
    }

    /// Waits until the topic's window is loaded, or `MAX_LOAD_WAIT` has passed.
    pub(crate) async fn wait_for_window(&self, topic: &str) {
        let started = self.rebuild.loading.lock().get(topic).copied();
        let deadline = started.unwrap_or_else(Instant::now) + MAX_LOAD_WAIT;
        while Instant::now() < deadline {
            let done = self.rebuild.round_finished.notified();
            if !self.is_loading(topic) || timeout_at(deadline, done).await.is_err() {
                return;
            }
        }
    }

    pub(crate) async fn maintain_windows(self: Arc<Self>, stopping: CancellationToken) {
        let mut known_version = None;
        let mut loads = Vec::new();
        loop {
            let version = self.log.tables().topics.version();
            let has_changed = known_version.replace(version) != Some(version);
            if has_changed || !self.windows.lock().is_empty() {
                let dedup = self.clone();
                let round = in_thread(move || dedup.run_round(has_changed, loads)).await;
                loads = round.unwrap_or_else(|error| {
                    self.record_gap(self.rebuild.loading_topics(), &error);
                    Vec::new()
                });
                self.rebuild.round_finished.notify_waiters();
            }
            tokio::select! {
                biased;
                () = stopping.cancelled() => return,
                // Forget the version, so that the next round rereads the topics.
                () = self.rebuild.round_requested.notified() => known_version = None,
                () = std::future::ready(()), if !loads.is_empty() => {}
                () = sleep(TICK) => {}
            }
        }
    }

    /// Returns the unfinished loads. Each load reads only one chunk per round, so that a small window does not wait for
    /// a large one.
    fn run_round(&self, have_topics_changed: bool, mut loads: Vec<WindowLoad>) -> Vec<WindowLoad> {
        if have_topics_changed {
            for topic in self.update_rules() {
                self.rebuild.loading.lock().remove(&topic);
                for load in &mut loads {
                    load.forget(&topic);
                }
            }
        }
        let limit = usize::try_from(self.log.config().max_dedup_bytes.0).unwrap_or(usize::MAX);
        self.windows.lock().set_limit(limit);
        self.windows
            .lock()
            .expire(self.clock.now_ms(), self.store.log().min_offset().get());
        let loading = self.rebuild.loading_topics();
        let new_topics = self
            .windows
            .lock()
            .topics_where(|topic, window| !window.is_loaded() && !loading.contains(topic));
        let new_topics = BTreeSet::from_iter(new_topics);
        self.follow_log(&new_topics);
        if !new_topics.is_empty() {
            let started = new_topics
                .iter()
                .map(|topic| (topic.clone(), Instant::now()));
            self.rebuild.loading.lock().extend(started);
            loads.extend(self.start_loads_by_rule(new_topics));
        }
        loads.retain_mut(|load| load.advance(self));
        let mut finished = self.rebuild.loading_topics();
        for topic in loads.iter().flat_map(WindowLoad::topics) {
            finished.remove(topic);
        }
        for topic in finished {
            self.finish_loading(&topic);
            self.rebuild.loading.lock().remove(&topic);
        }
        loads
    }

    /// Returns the topics whose windows were removed or started anew.
    fn update_rules(&self) -> Vec<String> {
        let topics = &self.log.tables().topics;
        let mut names =
            BTreeSet::from_iter(topics.names_where(|topic| Rule::of(topic) != Rule::OwnIds));
        let windows = self.windows.lock();
        names.extend(windows.requested.iter().cloned());
        // A window outlives the attribute `dedup.window`, because it holds the topic's recent ids.
        names.extend(windows.iter().map(|(topic, _)| topic.to_owned()));
        drop(windows);
        let mut rules = BTreeMap::new();
        for topic in names {
            if let Some(rule) = self.rule_of(&topic) {
                rules.insert(topic, rule);
            } else {
                self.windows.lock().requested.remove(&topic);
            }
        }
        self.windows.lock().set_topics(rules)
    }

    fn start_loads_by_rule(&self, topics: BTreeSet<String>) -> Vec<WindowLoad> {
        let windows = self.windows.lock();
        let indexed_end = windows.indexed_below;
        let (with_own_ids, others) = topics.into_iter().partition(|topic| {
            windows
                .get(topic)
                .is_some_and(|window| window.rule == Rule::OwnIds)
        });
        drop(windows);
        // A master stores a message with an own id only when its topic has a window. So all that a new window lacks are
        // older than the master's term, and a busy topic's later messages need not be read.
        let own_ids_end = if self.is_taking_sends() {
            indexed_end.min(self.slaves.end_at_start())
        } else {
            indexed_end
        };
        let mut loads = self.start_loads(&with_own_ids, own_ids_end);
        loads.extend(self.start_loads(&others, indexed_end));
        loads
    }

    /// A master that is restoring the end of its log gets those records by replication, like a slave.
    fn is_taking_sends(&self) -> bool {
        self.check_is_master().is_ok() && !self.log.must_restore()
    }

    /// Indexes the log up to its end for the existing windows. Skips `new_topics`, whose windows are about to be
    /// loaded.
    fn follow_log(&self, new_topics: &BTreeSet<String>) {
        let end = self.log.end();
        let is_master = self.is_taking_sends();
        let windows = self.windows.lock();
        let from = windows.indexed_below;
        let has_existing_windows = windows.iter().any(|(topic, _)| !new_topics.contains(topic));
        drop(windows);
        // Once a master has indexed the log as it was at the start of its term, the send path indexes the rest.
        let is_indexed_by_sends = is_master && from >= self.slaves.end_at_start();
        if has_existing_windows && !is_indexed_by_sends {
            let scanned = self.scan(from..end, |identity, record| {
                let log_offset = record.physical_offset();
                let mut windows = self.windows.lock();
                // If this broker has become master during the scan, the send path has indexed some records itself and
                // advanced `indexed_below` past them. Skip those records.
                if log_offset >= windows.indexed_below
                    && windows.covers(identity.topic, record)
                    && !new_topics.contains(identity.topic)
                {
                    windows.push_newest(identity.topic, self.entry_of(identity, record));
                    windows.indexed_below = log_offset + record.size() as i64;
                }
            });
            if let Err(error) = scanned {
                let topics = self
                    .windows
                    .lock()
                    .topics_where(|topic, _| !new_topics.contains(topic));
                self.record_gap(topics, &error);
            }
        }
        let mut windows = self.windows.lock();
        windows.indexed_below = windows.indexed_below.max(end);
    }

    /// Logs a read error, and records that the windows of `topics` may lack messages stored up to now. Such a gap does
    /// not block sends, but a duplicate of a missing message is stored again.
    pub(super) fn record_gap(
        &self,
        topics: impl IntoIterator<Item = impl AsRef<str>>,
        error: &dyn Display,
    ) {
        let now_ms = self.clock.now_ms();
        for topic in topics {
            let topic = topic.as_ref();
            tracing::warn!(
                topic, %error,
                "recent messages cannot be read, so their repeats are stored again"
            );
            if let Some(window) = self.windows.lock().get_mut(topic) {
                window.mark_incomplete_until(now_ms);
            }
        }
    }

    pub(super) fn entry_of<B: AsRef<[u8]>>(
        &self,
        identity: Identity<'_>,
        record: &MessageView<B>,
    ) -> Entry {
        Entry::new(
            identity.hash(&self.hasher),
            record.physical_offset(),
            record.store_timestamp(),
        )
    }

    pub(super) fn scan(
        &self,
        range: Range<i64>,
        mut visit: impl FnMut(Identity<'_>, &RecordRef<'_>),
    ) -> Result<(), StoreError> {
        scan_skipping_damage(&self.store, range, |record| {
            if let Some(identity) = Identity::from_message(&as_appended(record)) {
                visit(identity, record);
            }
            Ok(())
        })
    }
}
