//! Stores a repeated send once, on topics with the attribute `dedup.window`.
//!
//! The log is the only authority. Memory holds just a hash and a log offset for each message, noted after its append has succeeded.
//! A send is a repeat only if the record at that offset is the same message, and its answer waits until that record is durable.
//! So nothing is written to the journal, and a lost entry can cause a double but never a loss.
//!
//! | module | what |
//! |---|---|
//! | `identity` | when two messages are the same |
//! | `window`, `windows` | the entries of one topic, and of all within the limit of memory |
//! | `first_copy` | whether a stored record makes a send a repeat |
//! | `append` | looks up, appends and notes messages in one step |
//! | `commits` | finds the transactions that have the same message |
//! | `rebuild`, `load`, `newest_first` | fill the windows from the log: on a slave, after a start, and for a new attribute |

mod append;
mod commits;
mod first_copy;
mod identity;
mod load;
mod newest_first;
mod rebuild;
mod window;
mod windows;

use std::hash::RandomState;
use std::sync::Arc;

use minimq_common::clock::Clock;
use minimq_protocol::body::TopicExtras;
use minimq_protocol::internal::attributes::DEDUP_WINDOW;
use minimq_store::Store;

use crate::base::{Mutex, rank};
use crate::log::Log;
use crate::log::slaves::Slaves;
use crate::state::topic_retention_hours;
use crate::waiting::Waiting;

pub(crate) use append::{Skip, Skipped};
pub(crate) use identity::{BATCH_INDEX, can_judge_received, needs_batch_index};

/// Recognises repeated sends.
pub(crate) struct Dedup {
    pub(crate) clock: Clock,
    pub(crate) store: Arc<Store>,
    pub(crate) log: Arc<Log>,
    pub(crate) slaves: Arc<Slaves>,
    pub(crate) waiting: Arc<Waiting>,
    /// It has a random key, so that clients cannot choose ids that share a bucket.
    pub(crate) hasher: RandomState,
    pub(crate) windows: Mutex<windows::Windows, { rank::DEDUP }>,
    pub(crate) rebuild: rebuild::Rebuild,
}

/// The state of one topic's window.
pub(crate) struct WindowFigures {
    pub(crate) topic: String,
    /// The attribute.
    pub(crate) wanted_s: i64,
    /// A repeat of any message that is younger than this is recognised.
    pub(crate) held_s: i64,
    pub(crate) is_loaded: bool,
    /// Since the start of this broker.
    pub(crate) repeats: u64,
}

/// The length of a topic's window, if it has one.
pub(crate) fn window_ms(topic: &TopicExtras) -> Option<i64> {
    Some(
        DEDUP_WINDOW
            .number_in(&topic.attributes)?
            .saturating_mul(1000),
    )
}

impl Dedup {
    pub(crate) fn window_ms_of(&self, topic: &str) -> Option<i64> {
        let topics = &self.log.tables().topics;
        topics.with_entry(topic, |topic| window_ms(&topic.extras))?
    }

    pub(crate) fn figures(&self) -> Vec<WindowFigures> {
        let now_ms = self.clock.now_ms();
        let windows = self.windows.lock();
        let figures = windows.iter().map(|(topic, window)| WindowFigures {
            topic: topic.to_owned(),
            wanted_s: window.length_ms / 1000,
            held_s: (window.held_ms(now_ms) / 1000).min(self.kept_s(topic)),
            is_loaded: window.is_loaded(),
            repeats: window.repeats,
        });
        figures.collect()
    }

    /// A message that has expired makes no send a repeat.
    fn kept_s(&self, topic: &str) -> i64 {
        let hours = self
            .log
            .tables()
            .topics
            .with_entry(topic, topic_retention_hours)
            .flatten();
        hours.map_or(i64::MAX, |hours| hours.saturating_mul(3600))
    }

    /// The memory that counts to `maxDedupBytes`.
    pub(crate) fn bytes(&self) -> usize {
        self.windows.lock().bytes()
    }
}
