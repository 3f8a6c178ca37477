//! Deduplicates sends by their topic's `Rule`. A topic with the attribute `dedup.window` always has a window. Any other
//! topic gets one at its first send or commit with a `DEDUP_ID`, so that the broker reads nothing for unused windows.
//!
//! The commit log is the source of truth. A topic's window holds the log offset of each message and the hash of its
//! `Identity`. A later send with that hash is a duplicate only if the record at that offset has the same `Identity`.
//! That record is the send's first copy, and the answer waits until the record is durable. The windows are never
//! persisted. A lost entry can cause a duplicate, but never a lost message.

mod append;
mod commits;
mod first_copy;
mod identity;
mod load;
mod newest_first;
mod rebuild;
mod rule;
mod window;
mod windows;

use std::hash::RandomState;
use std::sync::Arc;

use minimq_common::clock::Clock;
use minimq_store::Store;

use crate::base::{Mutex, rank};
use crate::log::Log;
use crate::log::slaves::Slaves;
use crate::state::topic_retention_hours;
use crate::waiting::Waiting;

pub(crate) use append::{Skip, Skipped};
pub(crate) use identity::{BATCH_INDEX, can_deduplicate_resent, needs_batch_index};
pub(crate) use rule::Rule;

pub(crate) struct Dedup {
    pub(crate) clock: Clock,
    pub(crate) store: Arc<Store>,
    pub(crate) log: Arc<Log>,
    pub(crate) slaves: Arc<Slaves>,
    pub(crate) waiting: Arc<Waiting>,
    /// Randomly keyed, so that clients cannot choose ids that share a bucket.
    pub(crate) hasher: RandomState,
    pub(crate) windows: Mutex<windows::Windows, { rank::DEDUP }>,
    pub(crate) rebuild: rebuild::Rebuild,
}

pub(crate) struct WindowStats {
    pub(crate) topic: String,
    pub(crate) configured_s: i64,
    /// The time that the window really covers: duplicates of all younger messages are detected.
    pub(crate) covered_s: i64,
    pub(crate) is_loaded: bool,
    /// The number of duplicates detected since this broker started.
    pub(crate) duplicates: u64,
}

impl Dedup {
    /// `None` if the topic does not exist.
    fn rule_of(&self, topic: &str) -> Option<Rule> {
        let topics = &self.log.tables().topics;
        topics.with_entry(topic, Rule::of)
    }

    pub(crate) fn stats(&self) -> Vec<WindowStats> {
        let now_ms = self.clock.now_ms();
        let windows = self.windows.lock();
        let stats = windows.iter().map(|(topic, window)| WindowStats {
            topic: topic.to_owned(),
            configured_s: window.rule.window_ms() / 1000,
            covered_s: (window.covered_ms(now_ms) / 1000).min(self.retention_s(topic)),
            is_loaded: window.is_loaded(),
            duplicates: window.duplicates,
        });
        stats.collect()
    }

    /// The topic's own retention time, or `i64::MAX`. It caps the window, because a send is never a duplicate of an
    /// expired message.
    fn retention_s(&self, topic: &str) -> i64 {
        let hours = self
            .log
            .tables()
            .topics
            .with_entry(topic, topic_retention_hours)
            .flatten();
        hours.map_or(i64::MAX, |hours| hours.saturating_mul(3600))
    }

    /// The memory of all windows, which `maxDedupBytes` limits.
    pub(crate) fn bytes(&self) -> usize {
        self.windows.lock().bytes()
    }
}
