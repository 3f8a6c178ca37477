//! Admin requests that mini-MQ adds to RocketMQ's protocol: master election, backup reads and diagnostics.

use minimq_protocol::Command;
use minimq_protocol::body::{
    DamagedRecordList, FilterServerStats, HeldPullList, MixedSubscriptions, QueueLockList,
};
use minimq_protocol::code::request;
use minimq_protocol::header::{ElectMasterRequest, ElectMasterResponse};

use super::Admin;
use crate::error::Result;
use crate::error::answers::header_of;

/// A slave that has become master.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct ElectedMaster {
    /// The new master's role: `SYNC_MASTER` or `ASYNC_MASTER`.
    pub broker_role: String,
    /// The end offset of the new master's commit log.
    pub log_end: i64,
    /// The previous master. `None` if the elected broker knew none, or was already master.
    pub old_master: Option<String>,
    /// Whether the previous master has handed over and is now a slave. If not, it learns of the change when it is
    /// reachable again.
    pub handed_over: bool,
}

impl Admin {
    /// Promotes the slave at `addr` to master. With `force`, the slave is promoted even if a live master does not hand
    /// over, or if another slave has more messages.
    pub async fn elect_master(&self, addr: &str, force: bool) -> Result<ElectedMaster> {
        let request = Command::request_with(request::ELECT_MASTER, &ElectMasterRequest { force });
        let answer = self.call_long(addr, request).await?;
        let header = header_of::<ElectMasterResponse<'_>>(addr, &answer)?;
        Ok(ElectedMaster {
            broker_role: header.broker_role.to_owned(),
            log_end: header.log_end,
            old_master: header.old_master.map(str::to_owned),
            handed_over: header.handed_over,
        })
    }

    /// Sends a request that reads a broker's data for a backup, with six times the usual timeout. Such requests change
    /// nothing, so they are sent even in a dry run.
    pub async fn read_for_backup(&self, addr: &str, request: Command) -> Result<Command> {
        self.core.call(addr, request, self.timeout * 6).await
    }

    /// Lists the damaged parts of a broker's commit log, which are never returned to consumers.
    pub async fn damaged_records(&self, addr: &str) -> Result<DamagedRecordList> {
        let request = Command::request(request::GET_DAMAGED_RECORDS);
        self.fetch_with_long_timeout(addr, request, DamagedRecordList::from_json)
            .await
    }

    /// Lists the consumers at a broker whose subscription differs from that of their group.
    pub async fn mixed_subscriptions(&self, addr: &str) -> Result<MixedSubscriptions> {
        let request = Command::request(request::GET_MIXED_SUBSCRIPTIONS);
        self.fetch_with_long_timeout(addr, request, MixedSubscriptions::from_json)
            .await
    }

    /// Lists the long polls that are waiting at a broker.
    pub async fn held_pulls(&self, addr: &str) -> Result<HeldPullList> {
        let request = Command::request(request::GET_HELD_PULLS);
        self.fetch_with_long_timeout(addr, request, HeldPullList::from_json)
            .await
    }

    /// Lists the queue locks that ordered consumers hold at a broker.
    pub async fn queue_locks(&self, addr: &str) -> Result<QueueLockList> {
        let request = Command::request(request::GET_QUEUE_LOCKS);
        self.fetch_with_long_timeout(addr, request, QueueLockList::from_json)
            .await
    }

    /// Returns the statistics of a filter server and of its filters.
    pub async fn filter_stats(&self, addr: &str) -> Result<FilterServerStats> {
        let request = Command::request(request::GET_FILTER_STATS);
        self.fetch(addr, request, FilterServerStats::from_json)
            .await
    }
}
