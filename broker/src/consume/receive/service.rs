//! The service for POP consumers, which own no queues and acknowledge each message individually. It runs one worker
//! task for each pair of group and topic. This file only declares the dependencies that those tasks share.

use std::sync::Arc;

use minimq_common::clock::Clock;
use minimq_common::config::Config;
use minimq_protocol::delay_level::DelayLevels;
use minimq_store::Store;
use tokio_util::sync::CancellationToken;

use super::mailbox::Workers;
use crate::archive_reads::ArchiveReads;
use crate::clients::ClientRegistry;
use crate::config::BrokerConfig;
use crate::consume::filters::Filters;
use crate::consume::positions::Positions;
use crate::consume::retries::Retries;
use crate::log::Log;
use crate::metadata::Metadata;
use crate::quota::Quotas;
use crate::state::{GroupTable, OffsetTable, TopicTable};
use crate::statistics::Stats;

/// Serves the receive and acknowledge requests of POP consumers.
pub(crate) struct ReceiveService {
    pub(crate) config: Arc<Config<BrokerConfig>>,
    pub(crate) clock: Clock,
    pub(crate) store: Arc<Store>,
    /// Records state changes in the commit log, and waits for their durability.
    pub(crate) log: Arc<Log>,
    /// Reads old messages from long-term storage.
    pub(crate) archive_reads: Arc<ArchiveReads>,
    pub(crate) topics: Arc<TopicTable>,
    pub(crate) groups: Arc<GroupTable>,
    /// The groups' committed offsets.
    pub(crate) offsets: Arc<OffsetTable>,
    pub(crate) delay_levels: DelayLevels,
    pub(crate) clients: Arc<ClientRegistry>,
    pub(crate) stats: Arc<Stats>,
    /// Creates and changes topics and groups.
    pub(crate) metadata: Arc<Metadata>,
    /// Decides where a group starts or resumes in each queue.
    pub(crate) positions: Arc<Positions>,
    /// Stores failed messages for a retry or as dead letters.
    pub(crate) retries: Arc<Retries>,
    /// Server-side message filters.
    pub(crate) filters: Arc<Filters>,
    pub(crate) stopping: CancellationToken,
    pub(crate) quotas: Arc<Quotas>,
    pub(crate) workers: Workers,
}
