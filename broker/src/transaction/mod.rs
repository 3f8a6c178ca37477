//! Transactions (`TransactionalMessageServiceImpl` of RocketMQ 4.9.8). A half message is stored in
//! `RMQ_SYS_TRANS_HALF_TOPIC`, where consumers do not see it. A commit stores it again under its own topic.
//!
//! A round scans the half messages in order, and checks those that have not ended. A message is not checked during its
//! *immunity time*, which gives the producer time to end the transaction. The queue is append-only, so a message that a
//! later round must see again is requeued. After many checks, only some rounds check it. If the operator has set
//! `transactionCheckMax`, it is instead *discarded* to `TRANS_CHECK_MAX_TIME_TOPIC`, from where it can be resumed.
//!
//! A transaction can thus have several copies, and the producer may answer for any of them. A transaction is identified
//! by `original_offset`, the queue offset of its first half message. Copies and op messages carry that offset as their
//! `Origin`. The journal records the ended transactions, so that each ends only once.

mod asker;
mod decide;
mod end;
mod half;
mod resume;
mod round;
mod stuck;

use std::sync::Arc;

pub(crate) use asker::Asker;
pub(crate) use end::{EndOutcome, EndStart};
use futures_util::future::BoxFuture;
pub(crate) use half::{STARTED_MS_PROPERTY, real_queue};
use minimq_common::clock::Clock;
use minimq_common::config::Config;
use minimq_protocol::message::MessageView;
use minimq_protocol::message::delay_level::DelayLevels;
use minimq_protocol::message::properties::PropertiesBuf;
use minimq_store::{AppendResult, Store};
use tokio_util::sync::CancellationToken;

use crate::base::{Identity, Mutex};
use crate::config::BrokerConfig;
use crate::log::Log;
use crate::metadata::Metadata;
use crate::state::OffsetTable;
use crate::statistics::Stats;
use crate::waiting::Waiting;

pub(crate) struct Transactions {
    pub(crate) config: Arc<Config<BrokerConfig>>,
    pub(crate) identity: Arc<Identity>,
    pub(crate) clock: Clock,
    /// When this broker started.
    pub(crate) started_ms: i64,
    pub(crate) store: Arc<Store>,
    pub(crate) log: Arc<Log>,
    pub(crate) offsets: Arc<OffsetTable>,
    pub(crate) delay_levels: DelayLevels,
    pub(crate) stats: Arc<Stats>,
    pub(crate) metadata: Arc<Metadata>,
    pub(crate) waiting: Arc<Waiting>,
    pub(crate) producers: Arc<dyn Producers>,
    pub(crate) repeats: Arc<dyn CommitDedup>,
    pub(crate) stuck: Mutex<stuck::StuckTransactions>,
    pub(crate) stopping: CancellationToken,
}

/// Finds transactions that carry the same message, because a producer retried its send. Callers of `duplicates_of`
/// and `record_commit` hold the journal's write lock, so no two commits run concurrently.
pub(crate) trait CommitDedup: Send + Sync {
    /// Whether the duplicates of `half` cannot be found before `load_window`.
    fn lacks_window(&self, topic: &str, half: &MessageView) -> bool;

    /// Gives up after a short time.
    fn load_window<'a>(&'a self, topic: &'a str) -> BoxFuture<'a, ()>;

    /// The duplicates of `half`. `None` if the message is not deduplicated in `topic`.
    fn duplicates_of(&self, topic: &str, half: &MessageView) -> Option<DuplicateTransactions>;

    fn record_commit(&self, half: &MessageView, position: &AppendResult);
}

/// The other transactions with the same message as the transaction being committed.
#[derive(Default)]
pub(crate) struct DuplicateTransactions {
    /// Whether one of the duplicates has already committed, and so stored the message.
    pub(crate) has_committed: bool,
    /// The half messages of the duplicates, including any that have already ended.
    pub(crate) halves: Vec<MessageView>,
}

pub(crate) trait Producers: Send + Sync {
    /// Whether any connected producer may be asked about this half message.
    fn can_be_asked(&self, half: &MessageView) -> bool;

    /// Asks one producer of the message's group for the transaction's outcome. `copy` and `properties` describe the
    /// copy of `half` that was appended for this check. If no producer can be reached, the next round asks again.
    fn ask(&self, half: &MessageView, properties: &PropertiesBuf, copy: &AppendResult);
}
