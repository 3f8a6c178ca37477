//! Consumer offsets (`ConsumerOffsetManager` of RocketMQ 4.9.8).
//!
//! A group's position in a queue is the offset of the next message that it will consume.

mod by_time;
mod commit;
mod connection;
mod dropped_topics;
mod fewer_queues;
mod former_readers;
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
pub(crate) use start::{EndRule, Lookup};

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
    pub(crate) new_sets: NewSets,
    pub(crate) losses: Losses,
    pub(crate) lag_history: LagHistory,
}
