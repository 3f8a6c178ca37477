//! Handles messages that a consumer group has failed to process.

mod dead_letters;
mod letter_mover;
mod letter_readers;
mod recent_letters;
mod send_back;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

pub(crate) use letter_mover::LetterMover;
pub(crate) use letter_readers::drop_passed_letters;
use minimq_common::config::Config;
use minimq_journal::LETTER_QUEUE_ID;
use minimq_protocol::message::delay_level::DelayLevels;
use minimq_store::Store;
pub(crate) use recent_letters::RecentLetters;
pub(crate) use send_back::{Attempts, SendBack};

use crate::archive_reads::ArchiveReads;
use crate::base::{Identity, Mutex, rank};
use crate::clients::ClientRegistry;
use crate::config::BrokerConfig;
use crate::log::Log;
use crate::metadata::Metadata;
use crate::state::{GroupTable, OffsetTable, TopicTable};
use crate::statistics::Stats;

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
    /// Keeps concurrent requests from copying the same message. It is held while an operator replays or discards dead
    /// letters. It is also held while an operator moves a group's offset in a queue, because that can make the message
    /// at the old offset a dead letter, and while dead letters are moved.
    pub(crate) dead_letter_lock: Mutex<letter_mover::LastMove, { rank::DEAD_LETTERS }>,
    /// Whether a request has begun to replay dead letters, and has yet to mark them as handled.
    pub(crate) is_replaying: AtomicBool,
    pub(crate) recent_letters: RecentLetters,
}
