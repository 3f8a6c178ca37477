//! Waiting messages: timers, messages with a delay level (including retries), and half messages. These rules hold for
//! all of them:
//!
//! - Neither retention nor the cleaning of a full disk deletes a waiting message. Master and slaves keep the
//!   message's log file until the master has moved the message. Disk space is reserved for these moves.
//! - A message is never delivered early, even if it was stored under a different or wrong clock.
//! - A message is dropped if its topic is deleted, and never reaches a later topic of that name.
//!
//! Dead letters wait too, for an operator. The first rule holds for them, and `consume::retries` moves them.
//!
//! All timers are records in one internal queue, which is divided into *blocks* of `TIMERS_PER_BLOCK` consecutive
//! offsets. The journal records which timers are finished. Despite its name, the type `Timer` stands for an entry of
//! any queue of waiting messages. Half messages are scheduled by the `transaction` module.

mod accept;
mod census;
mod copy;
mod letters;
mod levels;
mod list;
mod listings;
mod queue;
mod recall;
mod retention;
mod run;
mod schedule;
mod timers;

use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) use accept::{invalid_timer_value, refuse_timer, validated_due_ms};
pub(crate) use census::Census;
pub(crate) use copy::copy_fits;
use minimq_common::clock::Clock;
use minimq_common::config::Config;
use minimq_protocol::message::delay_level::DelayLevels;
use minimq_store::Store;
pub(crate) use queue::WaitQueue;
pub(crate) use schedule::Timer;
pub(crate) use timers::{LATENESS_BUCKETS_MS, Timers};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::base::{Identity, Mutex, Refusal};
use crate::config::BrokerConfig;
use crate::log::Log;
use crate::metadata::Metadata;
use crate::state::{DelayQueue, TopicTable};
use crate::statistics::Stats;

pub(crate) struct Waiting {
    pub(crate) config: Arc<Config<BrokerConfig>>,
    pub(crate) identity: Arc<Identity>,
    pub(crate) clock: Clock,
    pub(crate) store: Arc<Store>,
    pub(crate) log: Arc<Log>,
    pub(crate) topics: Arc<TopicTable>,
    pub(crate) delay: Arc<DelayQueue>,
    pub(crate) delay_levels: DelayLevels,
    pub(crate) stats: Arc<Stats>,
    pub(crate) metadata: Arc<Metadata>,
    pub(crate) stopping: CancellationToken,
    pub(crate) timers: Timers,
    pub(crate) state: WaitingState,
}

/// The in-memory state for waiting messages, which is not in the journal.
#[derive(Debug, Default)]
pub(crate) struct WaitingState {
    retained: Mutex<retention::RetainedLog>,
    reserve: retention::DiskReserve,
    letter_topics: Mutex<Option<letters::LetterTopics>>,
    /// For each failing kind of work: the last error, and the number of consecutive failures.
    problems: Mutex<BTreeMap<Work, (String, u64)>>,
    /// Notified when half messages block the deletion of a log file, and so have to be moved.
    pub(crate) half_messages_block_cleanup: Notify,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Work {
    Timers,
    DelayLevels,
    MovingHalfMessages,
    MovingDeadLetters,
}

impl WaitingState {
    pub(crate) fn problem(&self) -> Option<String> {
        self.problems
            .lock()
            .values()
            .next()
            .map(|(why, _)| why.clone())
    }

    /// A transient failure counts as a success. Only the first of a series of failures is logged, and the length of the
    /// series is logged when it ends.
    pub(crate) fn record_outcome(&self, work: Work, failure: Option<&Refusal>) {
        let Some(refusal) = failure.filter(|refusal| !refusal.is_transient()) else {
            if let Some((problem, count)) = self.problems.lock().remove(&work) {
                tracing::warn!(count, "this has ended: {problem}");
            }
            return;
        };
        let what = match work {
            Work::Timers => "timed messages are not delivered",
            Work::DelayLevels => "delayed messages and retries are not delivered",
            Work::MovingHalfMessages => "open transactions keep old log files",
            Work::MovingDeadLetters => "dead letters keep old log files",
        };
        let problem = format!("{what}: {}", refusal.remark);
        let mut problems = self.problems.lock();
        let (last, count) = problems.entry(work).or_default();
        if *count == 0 {
            tracing::error!("{problem}");
        }
        *last = problem;
        *count += 1;
    }
}

#[cfg(test)]
mod tests {
    use minimq_common::logging::{self, LogConfig};
    use minimq_common::temporary::TemporaryFolder;

    use super::*;

    #[test]
    fn blocked_levels_are_logged_once_and_counted_when_they_go_on() {
        let folder = TemporaryFolder::new().unwrap();
        let config = LogConfig {
            folder: Some(folder.path().into()),
            ..Default::default()
        };
        let (subscriber, output) = logging::build(&config, "broker").unwrap();
        tracing::subscriber::with_default(subscriber, || {
            let state = WaitingState::default();
            for _ in 0..50 {
                state.record_outcome(Work::DelayLevels, Some(&Refusal::error("full")));
            }
            state.record_outcome(Work::DelayLevels, None);
        });
        drop(output);
        let log = std::fs::read_to_string(folder.path().join("broker.log")).unwrap();
        // One line for the first failure, and one for the end of the series.
        assert!(
            log.lines().count() == 2 && log.ends_with("count=50\n"),
            "{log}"
        );
    }
}
