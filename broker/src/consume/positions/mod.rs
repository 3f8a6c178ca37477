//! Consumer offsets (`ConsumerOffsetManager` of RocketMQ 4.9.8): how far each group has consumed, and where it starts
//! or resumes in each queue. This file declares the service, `Positions`; its logic is in the submodules.
//!
//! - `commit` stores offsets, `position` computes a group's offset and backlog, and `by_time` finds the offset for a
//!   timestamp.
//! - `rewind`, `new_queues` and `new_sets` keep a group from skipping messages: after a failover, in added queues, and
//!   when a topic is extended to this *broker set* (a master and its slaves).
//! - `fewer_queues` guards against removing queues that have unconsumed messages.
//! - `lag_history` samples each group's lag, and `losses` counts messages that were deleted unconsumed.
//! - `dropped_topics` tracks topics in which a group has offsets but to which it no longer subscribes.

mod by_time;
mod commit;
mod dropped_topics;
mod fewer_queues;
mod lag_history;
mod losses;
mod new_queues;
mod new_sets;
mod position;
mod rewind;

use std::sync::Arc;

use minimq_common::clock::Clock;
use minimq_common::config::Config;
use minimq_store::Store;
use tokio::sync::watch;

use crate::clients::ClientRegistry;
use crate::config::BrokerConfig;
use crate::log::Log;
use crate::state::{GroupTable, OffsetTable, TopicTable};
use crate::statistics::Stats;

pub(crate) use lag_history::{LagHistory, LagSample};
pub(crate) use losses::{GroupQueue, Losses};
pub(crate) use new_queues::NewQueues;
pub(crate) use new_sets::{KnownReaders, NewSets};
pub(crate) use position::Backlog;
pub(crate) use rewind::Rewinds;

/// The service that commits and looks up the offsets of consumer groups.
pub(crate) struct Positions {
    pub(crate) config: Arc<Config<BrokerConfig>>,
    pub(crate) clock: Clock,
    pub(crate) store: Arc<Store>,
    pub(crate) log: Arc<Log>,
    pub(crate) topics: Arc<TopicTable>,
    pub(crate) groups: Arc<GroupTable>,
    pub(crate) offsets: Arc<OffsetTable>,
    pub(crate) clients: Arc<ClientRegistry>,
    pub(crate) stats: Arc<Stats>,
    /// On a slave: whether its master is unreachable.
    pub(crate) is_master_away: watch::Receiver<bool>,
    /// Keeps consumers from skipping messages after a failover.
    pub(crate) rewinds: Rewinds,
    /// Detects added queues and recreated topics, which a group must read from the beginning.
    pub(crate) new_queues: NewQueues,
    /// Tracks the groups that already read a topic on other brokers, and so must read it from the beginning here.
    pub(crate) new_sets: NewSets,
    /// Counts the messages that were deleted before a group consumed them.
    pub(crate) losses: Losses,
}
