//! Stores copies of messages that a consumer group has failed to process. `send_back` writes them to the group's retry
//! or dead-letter topic, `dead_letters` replays and discards dead letters, and `recent_letters` deduplicates them.

mod dead_letters;
mod recent_letters;
mod send_back;

use std::sync::Arc;

use minimq_common::config::Config;
use minimq_protocol::delay_level::DelayLevels;
use minimq_store::Store;

use crate::archive_reads::ArchiveReads;
use crate::base::{Identity, Mutex, rank};
use crate::clients::ClientRegistry;
use crate::config::BrokerConfig;
use crate::log::Log;
use crate::metadata::Metadata;
use crate::state::{GroupTable, OffsetTable, TopicTable};
use crate::statistics::Stats;

pub(crate) use recent_letters::RecentLetters;
pub(crate) use send_back::{Attempts, SendBack};

/// The service for retries and dead letters.
pub(crate) struct Retries {
    pub(crate) config: Arc<Config<BrokerConfig>>,
    pub(crate) identity: Arc<Identity>,
    pub(crate) store: Arc<Store>,
    pub(crate) log: Arc<Log>,
    pub(crate) archive_reads: Arc<ArchiveReads>,
    pub(crate) topics: Arc<TopicTable>,
    pub(crate) groups: Arc<GroupTable>,
    pub(crate) offsets: Arc<OffsetTable>,
    pub(crate) delay_levels: DelayLevels,
    pub(crate) clients: Arc<ClientRegistry>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) metadata: Arc<Metadata>,
    /// Held while dead letters are replayed or discarded, or one queue is moved, so that two operators do not copy the
    /// same message.
    pub(crate) dead_letter_lock: Mutex<(), { rank::DEAD_LETTERS }>,
    pub(crate) recent_letters: RecentLetters,
}
