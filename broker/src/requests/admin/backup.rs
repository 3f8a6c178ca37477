//! The broker's handlers with which `mqadmin backup` copies the commit log and the users (request codes 31041 to
//! 31043).
//!
//! Besides messages, the commit log contains the metadata journal: snapshots of all topics, groups and offsets, and the
//! changes to them. A backup must include a snapshot, so that the metadata can be restored.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use minimq_common::acl::internal::UserError;
use minimq_protocol::header::{BeginBackupResponse, LONGEST_LOG_READ, ReadLogRequest};
use minimq_protocol::internal::{BACKED_UP_FIELD, CORRUPT_FIELD};
use minimq_protocol::{Command, CompressionType};
use minimq_store::{LogRead, PhysicalOffset, backup, internal};

use crate::base::Refusal;
use crate::services::Broker;

use super::super::context::{Handled, success};

/// How long a backup waits for the end of the log to be confirmed, that is, replicated so that no failover can truncate
/// it.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts a backup (code 31041). Returns the log range to copy and a compressed list of the queues.
pub(crate) fn begin(broker: &Arc<Broker>, request: &Command) -> Handled {
    // Refuse on a lagging slave: the backup would carry the current time but lack recent data.
    if let Some(lag_problem) = broker.replication.lag_problem() {
        return Err(Refusal::error(format!(
            "{lag_problem}. Try again later, or back up the master"
        )));
    }
    broker.log.refuse_while_corrupt()?;
    // A master writes its first metadata snapshot when its metadata first changes. If that has not happened yet, write
    // the snapshot now.
    if !broker.log.journal.has_snapshot() && !broker.config.get().is_slave() {
        broker.log.writer()?.ensure_initial_snapshot()?;
    }
    let log = broker.store.log();
    // Read in this order, so that the range contains the newest snapshot even if files are deleted or a snapshot is
    // written meanwhile.
    let first = log.min_offset().get().max(0);
    let has_snapshot = broker.log.journal.has_snapshot();
    let end = log.max_offset();
    if !has_snapshot {
        return Err(Refusal::error(
            "the log of this slave lacks the topics and groups. Its master is one of RocketMQ, or has changed nothing yet: back up a master of mini-MQ",
        ));
    }
    // Wait for `end` to be confirmed: if a failover truncated records that this backup has, the next incremental backup
    // could not continue from it.
    //
    // A timeout is ignored. A slave that has lost its master never learns that its last records were confirmed, yet
    // their producers may have been acknowledged, so those records belong in the backup.
    broker.store.dispatcher().wait_for(end, CONFIRM_TIMEOUT);
    let queue_list =
        CompressionType::Zlib.compress(backup::catalogue(&broker.store, first).as_bytes(), 3);
    let header = BeginBackupResponse {
        broker_name: &broker.identity.name,
        file_size: log.file_size(),
        first,
        end: end.get(),
        time: broker.clock.now_ms(),
    };
    Ok(success(request)
        .with_header(&header)
        .with_body(queue_list.map_err(|error| Refusal::error(error.to_string()))?))
}

/// Returns a range of the commit log (code 31042). Two optional request fields change that:
///
/// - `BACKED_UP_FIELD`: the backup has succeeded. The broker stores the time for its metrics, and reads nothing.
/// - `CORRUPT_FIELD`: the backup has found a corrupt record. The broker also scans the range for corruption.
pub(crate) fn read_log(broker: &Arc<Broker>, request: &Command) -> Handled {
    let ReadLogRequest { offset, length } = request.header()?;
    if offset < 0 || !(1..=LONGEST_LOG_READ).contains(&length) {
        return Err(Refusal::error(format!(
            "one request reads 1 to {LONGEST_LOG_READ} bytes of the log"
        )));
    }
    if request.ext.get(BACKED_UP_FIELD).is_some() {
        let now = broker.clock.now_ms();
        broker.log.last_backup_ms.store(now, Ordering::Relaxed);
        return Ok(success(request));
    }
    match broker
        .store
        .log()
        .read(PhysicalOffset(offset), length as usize, true)?
    {
        LogRead::Found(bytes) => {
            if request.ext.get(CORRUPT_FIELD).is_some() {
                internal::find_damage(&broker.store, offset..offset + length)?;
            }
            Ok(success(request).with_body(bytes))
        }
        LogRead::WouldWait | LogRead::Absent => Err(Refusal::error(format!(
            "the log has no {length} bytes at offset {offset}. Retention may have deleted them just now: try again"
        ))),
    }
}

/// Returns all users as JSON (code 31043).
pub(crate) fn users(broker: &Arc<Broker>, request: &Command) -> Handled {
    let access_control = broker
        .access
        .as_deref()
        .ok_or_else(UserError::switched_off)?;
    // Non-admins can reach this handler through an IP white list, or if authorization is disabled.
    if !access_control.is_signed_by_admin(request) {
        return Err(UserError::from("only a Super user may back up users".to_owned()).into());
    }
    if let Some(reason) = broker.replication.missing_users_problem() {
        return Err(Refusal::error(reason));
    }
    Ok(success(request).with_body(access_control.users()?.to_json()))
}
