//! The dependencies that all workers share.

use std::sync::Arc;

use minimq_common::clock::Clock;
use minimq_common::config::Config;
use minimq_protocol::message::delay_level::DelayLevels;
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

pub(crate) struct ReceiveService {
    pub(crate) config: Arc<Config<BrokerConfig>>,
    pub(crate) clock: Clock,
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
    pub(crate) positions: Arc<Positions>,
    pub(crate) retries: Arc<Retries>,
    pub(crate) filters: Arc<Filters>,
    pub(crate) stopping: CancellationToken,
    pub(crate) quotas: Arc<Quotas>,
    pub(crate) workers: Workers,
}
