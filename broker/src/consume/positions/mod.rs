//! Consumer offsets (`ConsumerOffsetManager` of RocketMQ 4.9.8): how far each group has consumed, and where it starts
//! or resumes in each queue. This file declares the service, `Positions`; its logic is in the submodules.
//!
//! - `commit` stores offsets, `position` computes a group's offset and backlog, and `by_time` finds the offset for a
//!   timestamp.
//! - `start` stores where a new group begins, and `new_sets` where an old one does when its topic is extended to this
//!   *broker set* (a master and its slaves). `seek` moves a group, and `jumps` records what it thereby skips.
//! - `history` decides whether to believe a consumer's offset, by what `connection` remembers of that consumer.
//! - `fewer_queues` guards against removing queues that have unconsumed messages.
//! - `lag_history` samples each group's lag, and `losses` counts messages that were deleted unconsumed.
//! - `dropped_topics` tracks topics in which a group has offsets but to which it no longer subscribes.

mod by_time;
mod commit;
mod connection;
mod dropped_topics;
mod fewer_queues;
mod history;
mod jumps;
mod lag_history;
mod losses;
mod new_sets;
mod position;
mod seek;
mod start;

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

pub(crate) use connection::ConnectionReads;
pub(crate) use history::{CommitKind, History, PullOffset, Redirect};
use lag_history::LagHistory;
pub(crate) use lag_history::LagSample;
pub(crate) use losses::{GroupQueue, Losses};
pub(crate) use new_sets::{KnownReaders, NewSets, StartedGroup};
pub(crate) use position::Backlog;
pub(crate) use start::Lookup;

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
    /// Tracks the groups that already read a topic on other brokers, and so must read it from the beginning here.
    pub(crate) new_sets: NewSets,
    /// Counts the messages that were deleted before a group consumed them.
    pub(crate) losses: Losses,
    pub(crate) lag_history: LagHistory,
}
