//! Handles messages that a consumer group has failed to process.
//!
//! - `send_back`: copies a failed message to the group's retry topic or dead-letter topic.
//! - `dead_letters`: replays or discards dead letters at an operator's request.
//! - `recent_letters`: caches each group's latest dead letters, so that a message is not dead-lettered twice.

mod dead_letters;
mod recent_letters;
mod send_back;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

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
    /// This broker's names and addresses.
    pub(crate) identity: Arc<Identity>,
    pub(crate) store: Arc<Store>,
    pub(crate) log: Arc<Log>,
    /// Reads messages from the archive (tiered storage) after they have left the commit log.
    pub(crate) archive_reads: Arc<ArchiveReads>,
    pub(crate) topics: Arc<TopicTable>,
    pub(crate) groups: Arc<GroupTable>,
    pub(crate) offsets: Arc<OffsetTable>,
    pub(crate) delay_levels: DelayLevels,
    pub(crate) clients: Arc<ClientRegistry>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) metadata: Arc<Metadata>,
    /// Held while an operator replays or discards dead letters, or moves a group's offset in a queue (which can
    /// dead-letter the skipped message). Keeps concurrent requests from copying the same message. The rank is the
    /// mutex's position in the lock order.
    pub(crate) dead_letter_lock: Mutex<(), { rank::DEAD_LETTERS }>,
    /// Whether a request has begun to replay dead letters, and has yet to mark them as handled.
    pub(crate) is_replaying: AtomicBool,
    pub(crate) recent_letters: RecentLetters,
}
