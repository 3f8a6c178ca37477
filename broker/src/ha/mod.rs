//! Replication and failover within a broker set (`HAService` and `SlaveSynchronize` of RocketMQ 4.9.8). A slave copies
//! the commit log of its master byte by byte.
//!
//! A master's side starts in `feed`, and a slave's in `follow` and `copy`. They speak the protocol in `frame` or, with
//! a RocketMQ broker, the one in `plain`. The state machine in `role` decides whether a broker is master or slave, and
//! `transition` executes its actions.

mod confirmed;
mod copy;
mod exchange;
mod feed;
mod follow;
mod forwarding;
mod frame;
mod heartbeat;
mod join;
mod machine_health;
mod majority;
mod master;
mod old_peers;
mod plain;
pub(crate) mod port;
mod promotion;
mod range;
mod repair;
mod repair_sources;
mod restore;
mod restored;
mod role;
mod role_files;
#[cfg(test)]
mod simulated_copies;
#[cfg(test)]
mod simulated_elections;
mod slave_access;
mod status;
mod tables;
mod transition;
mod users;

use std::sync::Arc;

use bytes::Bytes;
pub(crate) use forwarding::Forwarding;
pub(crate) use frame::is_epoch_history;
pub(crate) use machine_health::MachineFault;
pub(crate) use master::{Master, MasterAddresses};
use minimq_common::acl::AccessControl;
use minimq_common::clock::Clock;
use minimq_common::config::Config;
use minimq_remoting::Credentials;
use minimq_store::repair::check::read_or_zeros;
use minimq_store::{CommitLog, Epoch, LogRead, PhysicalOffset, Store, StoreError};
pub(crate) use promotion::CATCH_UP_TIMEOUT;
pub(crate) use repair_sources::{MAX_REPAIR_LEN, RepairAction, RepairSources, local_intact_copy};
pub(crate) use role::Event;
pub(crate) use role_files::{AssignedRole, RoleFiles};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
pub(crate) use transition::{Role, duplicate_master_message};
pub(crate) use users::{ReplicatedUsers, RequestHash, UsersFolderLock};

use crate::base::{Identity, Mutex, Peers, Timings, in_thread};
use crate::config::BrokerConfig;
use crate::consume::positions::Positions;
use crate::log::Log;
use crate::log::slaves::Slaves;
use crate::metadata::{Metadata, Registration};
use crate::state::{DelayQueue, GroupTable, OffsetTable, TopicTable};
use crate::waiting::Waiting;

/// Maximum number of log bytes sent or received at once. A chunk fits in the CPU cache while it is checked and copied.
const CHUNK_LEN: i64 = 256 << 10;
const RENEWALS_PER_LEASE: u32 = 5;

pub(crate) struct Replication {
    pub(crate) config: Arc<Config<BrokerConfig>>,
    pub(crate) identity: Arc<Identity>,
    pub(crate) clock: Clock,
    pub(crate) timings: Timings,
    pub(crate) store: Arc<Store>,
    pub(crate) log: Arc<Log>,
    pub(crate) topics: Arc<TopicTable>,
    pub(crate) groups: Arc<GroupTable>,
    pub(crate) offsets: Arc<OffsetTable>,
    pub(crate) delay: Arc<DelayQueue>,
    pub(crate) slaves: Arc<Slaves>,
    pub(crate) master: Arc<Master>,
    pub(crate) role: Arc<Role>,
    pub(crate) forwarding: Arc<Forwarding>,
    pub(crate) registration: Arc<Registration>,
    pub(crate) metadata: Arc<Metadata>,
    pub(crate) waiting: Arc<Waiting>,
    pub(crate) positions: Arc<Positions>,
    pub(crate) peers: Arc<dyn Peers>,
    /// The credentials with which this broker authenticates to other servers.
    pub(crate) account: Option<Credentials>,
    pub(crate) access: Option<Arc<AccessControl>>,
    /// `None` if ACL 2.0 is off.
    pub(crate) users: Option<Arc<ReplicatedUsers>>,
    /// Why a damaged part of the log is not repaired yet.
    pub(crate) repair_problem: Mutex<Option<String>>,
    pub(crate) restore_offers: restore::RestoreOffers,
    pub(crate) machine_health: machine_health::MachineHealth,
    pub(crate) stopping: CancellationToken,
    /// Cancelling this token restarts the broker.
    pub(crate) start_again: CancellationToken,
    pub(crate) tasks: TaskTracker,
}

/// A store that was never replicated has no epochs.
pub(crate) fn epochs_of(store: &Store) -> Vec<Epoch> {
    let epoch_state = store.log_store().epochs();
    epoch_state.map_or_else(Vec::new, |epoch_state| epoch_state.epochs)
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<T, StoreError> {
    in_thread(work).await.unwrap_or(Err(StoreError::Closed))
}

/// Reads at most `max_len` bytes of the log from offset `at` on, all from one file. Returns `None` if they are deleted.
async fn read_log(
    log: &Arc<CommitLog>,
    at: i64,
    max_len: i64,
) -> Result<Option<Bytes>, StoreError> {
    let from = PhysicalOffset(at);
    let end = log.max_offset().min(log.next_file_start(from));
    let len = usize::try_from((end.get() - at).min(max_len)).unwrap_or(0);
    let may_wait = false;
    let read = match log.read(from, len, may_wait)? {
        LogRead::WouldWait => {
            let log = log.clone();
            let may_wait = true;
            blocking(move || log.read(from, len, may_wait)).await?
        }
        read => read,
    };
    Ok(match read {
        LogRead::Found(bytes) => Some(bytes),
        LogRead::WouldWait | LogRead::Absent => None,
    })
}

/// Like [`read_log`], but returns zeros for unreadable bytes. Only for a receiver that validates the records, and so
/// notices the damage.
async fn read_log_or_zeros(
    log: &Arc<CommitLog>,
    at: i64,
    max_len: i64,
) -> Result<Option<Bytes>, StoreError> {
    if let Ok(Some(bytes)) = read_log(log, at, max_len).await {
        return Ok(Some(bytes));
    }
    let log = log.clone();
    blocking(move || {
        let end = log
            .max_offset()
            .min(log.next_file_start(PhysicalOffset(at)));
        let bytes = read_or_zeros(&log, at..end.get().min(at + max_len))?;
        Ok((at >= log.min_offset().get()).then_some(bytes))
    })
    .await
}
