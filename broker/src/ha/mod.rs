//! Replication: a slave copies the log of its master byte by byte, and builds its tables from that (`HAService` and `SlaveSynchronize` of
//! RocketMQ 4.9.8).
//!
//! | module | what |
//! |---|---|
//! | `plain` | the replication protocol of RocketMQ 4.9.8, as pure functions |
//! | `frame` | the replication protocol between mini-MQ brokers, as pure functions |
//! | `exchange`, `join` | reads and writes its frames; the handshake |
//! | `slaves` | the connected slaves, and the sends that wait for them |
//! | `in_sync` | the in-sync set: the slaves that have every acknowledged message; pure functions |
//! | `port` | the port from which slaves copy the log |
//! | `feed` | sends them the log |
//! | `master` | a slave's master: its addresses and state |
//! | `range` | decides from which offset a slave copies, and whether both logs match |
//! | `follow`, `copy` | a slave copies the log: retries and restarts; one connection |
//! | `restore` | a master gets back from a slave what a power cut has removed |
//! | `tables` | a slave copies topics, groups and offsets of a master that writes no journal |
//! | `status` | the state of replication for operators |
//! | `role` | whether this broker is master or slave: a pure state machine |
//! | `transition` | carries out its actions |
//! | `role_files` | keeps a role that a command has assigned |
//! | `report`, `promotion`, `hand_over` | its events: from name servers, from `mqadmin electMaster`, from a successor |

mod copy;
mod exchange;
mod feed;
mod follow;
mod frame;
mod hand_over;
mod in_sync;
mod join;
mod master;
mod plain;
pub(crate) mod port;
mod promotion;
mod range;
mod report;
mod restore;
mod role;
mod role_files;
#[cfg(test)]
mod simulated_elections;
#[cfg(test)]
mod simulation;
mod slaves;
mod status;
mod tables;
mod transition;

use std::sync::Arc;

use bytes::Bytes;
use minimq_store::{CommitLog, LogRead, PhysicalOffset, StoreError};

pub(crate) use hand_over::hand_over;
pub use master::{Master, Places};
pub(crate) use promotion::{elect_master, members_of_set};
pub(crate) use role_files::RoleFiles;
pub use slaves::{Slave, Slaves};
pub use status::get as status;
pub(crate) use transition::{Role, boot_time};

/// Maximum number of log bytes sent or received at once. A chunk fits in the CPU cache while it is checked and copied.
const CHUNK_LEN: i64 = 256 << 10;

/// Runs work that waits for the disk on a thread for blocking work.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<T, StoreError> {
    let working = tokio::task::spawn_blocking(work);
    working.await.unwrap_or(Err(StoreError::Closed))
}

/// Reads at most `most` bytes of the log from offset `at` on, all from one file; `None`: they are deleted.
async fn read_log(log: &Arc<CommitLog>, at: i64, most: i64) -> Result<Option<Bytes>, StoreError> {
    let from = PhysicalOffset(at);
    let end = log.max_offset().min(log.next_file_start(from));
    let len = usize::try_from((end.get() - at).min(most)).unwrap_or(0);
    let read = match log.read(from, len, false)? {
        LogRead::WouldWait => {
            let log = log.clone();
            blocking(move || log.read(from, len, true)).await?
        }
        read => read,
    };
    Ok(match read {
        LogRead::Found(bytes) => Some(bytes),
        LogRead::WouldWait | LogRead::Absent => None,
    })
}
