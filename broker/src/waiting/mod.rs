//! The rules for all messages that wait: for a time, for a delay level or a retry, or for the end of their transaction.
//!
//! * It outlives retention and the cleaning of a full disk. All members keep its log file, and the master moves it to the end of
//!   the log when that file is to be deleted. A full disk keeps room for that.
//! * It is never early, whatever clock stored it.
//! * It is dropped if its topic is deleted, and never reaches a later topic of that name.
//!
//! | module | what |
//! |---|---|
//! | `queue` | reads the queues in which messages wait |
//! | `copy` | copies timed and delayed messages to their topics, or to the end of the log |
//! | `keep` | how much of the log and of the disk they need |
//! | `run` | the master's thread that does what is due |
//! | `accept` | which time a send asks for |
//! | `schedule`, `timers`, `levels` | which message is delivered or moved next |
//! | `recall`, `list` | recall and list timers |
//!
//! Each timer waits as a record in one internal queue, whose entries hold the due times. The journal says which are finished.
//! `transaction` decides which half message is next.

mod accept;
mod copy;
mod keep;
mod levels;
mod list;
mod queue;
mod recall;
mod run;
mod schedule;
mod timers;

use std::collections::BTreeMap;
use std::sync::Arc;

use minimq_common::clock::Clock;
use minimq_common::config::Config;
use minimq_protocol::delay_level::DelayLevels;
use minimq_store::Store;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::base::{Identity, Mutex, Refusal};
use crate::catalog::Catalog;
use crate::config::BrokerConfig;
use crate::log::Log;
use crate::state::{DelayQueue, TopicTable};
use crate::statistics::Stats;

pub(crate) use accept::{due_of, no_number, refuse_timer};
pub(crate) use copy::fits;
pub(crate) use queue::{WaitQueue, is_topic_deleted};
pub(crate) use timers::{LATE_ENDS_MS, Timers};

/// Keeps, delivers and moves the messages that wait.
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
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) stopping: CancellationToken,
    pub(crate) timers: Timers,
    pub(crate) waits: Waits,
}

/// What a broker knows of waiting messages beside the journal.
#[derive(Debug, Default)]
pub(crate) struct Waits {
    kept: Mutex<keep::Kept>,
    reserve: keep::Reserve,
    /// What does not work, and why.
    troubles: Mutex<BTreeMap<Work, String>>,
    /// Half messages keep a file that is to be deleted.
    pub(crate) halves_hold_back: Notify,
}

/// What may fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Work {
    Timers,
    Levels,
    MovingHalves,
}

impl Waits {
    /// Why messages are not delivered or not moved.
    pub(crate) fn trouble(&self) -> Option<String> {
        self.troubles.lock().values().next().cloned()
    }

    /// Notes how the last attempt went. Of several failures in a row, only the first is logged.
    pub(crate) fn report(&self, work: Work, failure: Option<&Refusal>) {
        let Some(refusal) = failure.filter(|refusal| !refusal.is_transient()) else {
            self.troubles.lock().remove(&work);
            return;
        };
        let what = match work {
            Work::Timers => "timed messages are not delivered",
            Work::Levels => "delayed messages and retries are not delivered",
            Work::MovingHalves => "open transactions keep old log files",
        };
        let trouble = format!("{what}: {}", refusal.remark);
        if self.troubles.lock().insert(work, trouble.clone()).is_none() {
            tracing::error!("{trouble}");
        }
    }
}
