//! Transactions (`TransactionalMessageServiceImpl` of RocketMQ 4.9.8). An uncommitted *half message* is stored in
//! `RMQ_SYS_TRANS_HALF_TOPIC`, where consumers do not see it. The producer ends the transaction (`end`). A commit
//! stores the message again under its own topic. After a commit or rollback, an *op message* marks the half message as
//! done.
//!
//! The broker periodically *checks* each half message without an op message: it appends a new copy of the half message
//! and asks a producer for the outcome (`round`). After too many checks the message moves to
//! `TRANS_CHECK_MAX_TIME_TOPIC`, from where an operator can bring it back (`resume`). A transaction can thus have
//! several copies, and the producer may answer for any of them. So that it ends only once, the broker records ended
//! transactions in the *journal*, its metadata records in the commit log.
//!
//! Helpers: `decide` chooses what a check round does with one half message, `asker` picks the producer to ask,
//! `unasked` tracks groups without a reachable producer, and `half` handles the records of half and op messages.

mod asker;
mod decide;
mod end;
mod half;
mod resume;
mod round;
mod unasked;

use std::sync::Arc;

use minimq_common::clock::Clock;
use minimq_common::config::Config;
use minimq_protocol::delay_level::DelayLevels;
use minimq_protocol::message::MessageView;
use minimq_protocol::properties::PropertiesBuf;
use minimq_store::{AppendResult, Store};
use tokio_util::sync::CancellationToken;

use crate::base::{Identity, Mutex};
use crate::config::BrokerConfig;
use crate::log::Log;
use crate::metadata::Metadata;
use crate::state::OffsetTable;
use crate::statistics::Stats;
use crate::waiting::Waiting;

pub(crate) use asker::Asker;
pub(crate) use end::EndOutcome;
pub(crate) use half::{STARTED_MS_PROPERTY, real_queue};

/// Ends and checks transactions.
pub(crate) struct Transactions {
    pub(crate) config: Arc<Config<BrokerConfig>>,
    /// This broker's names and addresses.
    pub(crate) identity: Arc<Identity>,
    pub(crate) clock: Clock,
    pub(crate) started_ms: i64,
    pub(crate) store: Arc<Store>,
    pub(crate) log: Arc<Log>,
    pub(crate) offsets: Arc<OffsetTable>,
    pub(crate) delay_levels: DelayLevels,
    pub(crate) stats: Arc<Stats>,
    pub(crate) metadata: Arc<Metadata>,
    /// The service that holds messages which await later delivery.
    pub(crate) waiting: Arc<Waiting>,
    pub(crate) producers: Arc<dyn Producers>,
    pub(crate) repeats: Arc<dyn CommitDedup>,
    /// The producer groups that have open transactions but no reachable producer.
    pub(crate) unasked: Mutex<unasked::UnreachableGroups>,
    pub(crate) stopping: CancellationToken,
}

/// Finds transactions that carry the same message, because a producer retried its send. Callers hold the journal's
/// write lock, so no two commits run concurrently.
pub(crate) trait CommitDedup: Send + Sync {
    /// The duplicates of `half`. `None` if the message is not deduplicated in `topic`.
    fn duplicates_of(&self, topic: &str, half: &MessageView) -> Option<DuplicateTransactions>;

    /// Records that committing `half` has stored its message at `position`.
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

/// The producers that are asked about their transactions.
pub(crate) trait Producers: Send + Sync {
    /// Whether a producer that may be asked about this half message is connected.
    fn can_be_asked(&self, half: &MessageView) -> bool;

    /// Asks one producer of the message's group for the transaction's outcome. `copy` and `properties` are the position
    /// and the properties of the copy of `half` that was appended for this check. If no producer can be reached, the
    /// next check round asks again.
    fn ask(&self, half: &MessageView, properties: &PropertiesBuf, copy: &AppendResult);
}
