//! The handlers with which `mqadmin backup` and a standby copy the commit log and the users. A backup must include a
//! snapshot, so that the tables can be restored.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use minimq_common::acl::UserError;
use minimq_protocol::header::{
    BACKED_UP_FIELD, BeginBackupResponse, DAMAGED_FIELD, LONGEST_LOG_READ, ReadLogRequest,
    UNCONFIRMED_FIELD,
};
use minimq_protocol::refusal::RefusalKind;
use minimq_protocol::replication::standby::{LogRange, RANGE_FIELD, StandbyReport};
use minimq_protocol::{Command, CompressionType};
use minimq_store::repair::check::find_damage;
use minimq_store::{LogRead, PhysicalOffset, backup};

use super::super::context::{Handled, success};
use crate::base::Refusal;
use crate::services::Broker;

/// How long a backup waits for the end of the log to be confirmed.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

struct CopyRange {
    first: i64,
    end: i64,
    /// Every record that was acknowledged by this time lies below `end`.
    time: i64,
    /// Whether the log is confirmed up to `end`. If not, a failover may truncate the range, and a later backup could
    /// then not continue from `end`.
    is_confirmed: bool,
}

fn range_to_copy(broker: &Broker) -> Result<CopyRange, Refusal> {
    broker.log.refuse_while_damaged()?;
    // A master writes its first snapshot only when its metadata first changes, which may not have happened yet.
    if !broker.log.journal.has_snapshot() && !broker.config.get().is_slave() {
        broker.log.writer()?.ensure_initial_snapshot()?;
    }
    let log = broker.store.log();
    // Keep the order of these four reads, so that the range contains the newest snapshot even if files are deleted or a
    // snapshot is written meanwhile.
    let time = broker.clock.now_ms();
    let first = log.min_offset().get().max(0);
    let has_snapshot = broker.log.journal.has_snapshot();
    let end = broker.store.log_store().settled_end();
    if !has_snapshot {
        return Err(Refusal::error(
            "the log of this slave lacks the topics and groups. Its master is one of RocketMQ, or has changed nothing \
             yet: back up a master of mini-MQ",
        ));
    }
    broker.store.dispatcher().wait_for(end, CONFIRM_TIMEOUT);
    Ok(CopyRange {
        first,
        end: end.get(),
        time,
        is_confirmed: log.dispatch_limit() >= end,
    })
}

/// The *queue list* holds what a restore cannot derive from the log: where each queue begins, and which topics were
/// deleted.
fn compressed_queue_list(broker: &Broker, first: i64) -> Result<Vec<u8>, Refusal> {
    let compression_level = 3;
    CompressionType::Zlib
        .compress(
            backup::catalogue(&broker.store, first).as_bytes(),
            compression_level,
        )
        .map_err(|error| Refusal::error(error.to_string()))
}

pub(crate) fn begin(broker: &Arc<Broker>, request: &Command) -> Handled {
    // Refuse on a lagging slave: the backup would carry the current time but lack recent data.
    if let Some(lag_problem) = broker.replication.lag_problem() {
        return Err(Refusal::error(format!(
            "{lag_problem}. Try again later, or back up the master"
        )));
    }
    let range = range_to_copy(broker)?;
    let header = BeginBackupResponse {
        broker_name: &broker.identity.name,
        file_size: broker.store.log().file_size(),
        first: range.first,
        end: range.end,
        time: broker.clock.now_ms(),
    };
    let mut answer = success(request).with_header(&header);
    // Report an unconfirmed end, but do not refuse. The last surviving member of a set never learns that its last
    // records were confirmed. Their producers may still have got an acknowledgement, so the backup must include those
    // records.
    if !range.is_confirmed && broker.role.uses_elections() {
        answer.ext.push(UNCONFIRMED_FIELD, "true");
    }
    Ok(answer.with_body(compressed_queue_list(broker, range.first)?))
}

/// Tells a standby what to copy, and records how far it has copied.
pub(crate) fn follow(broker: &Arc<Broker>, request: &Command) -> Handled {
    let unavailable = |why| Refusal::unavailable(RefusalKind::NotMaster, why);
    // A new master also refuses while its queues may still lack messages.
    if broker.config.get().is_slave() || broker.log.awaits_messages() {
        return Err(unavailable("this broker is not the master of its set"));
    }
    let report = StandbyReport::from_json(&request.body)
        .map_err(|error| Refusal::error(format!("the body is no report of a standby: {error}")))?;
    let catalog = broker.log.tables().catalog.version().ok_or_else(|| {
        Refusal::error("a standby needs a set that follows a catalog: see `mqadmin cluster init`")
    })?;
    if let Some(time) = report.time {
        broker.log.standby.record_copy(time);
    }
    let mut range = LogRange::default();
    // Read `is_fenced` before the log's end, because the end is final only once the site is fenced.
    range.is_fenced = broker.log.catch_up.is_fenced();
    if range.is_fenced {
        broker.log.journal.writer()?.write_buffered()?;
    }
    let CopyRange {
        first,
        end,
        time,
        is_confirmed,
    } = range_to_copy(broker)?;
    // A master that is out of touch with its slaves may have been replaced. It must not tell the standby that the copy
    // is complete, since the new master may have more messages.
    if !is_confirmed || !broker.replication.is_in_touch() {
        return Err(unavailable(
            "the slaves have not confirmed the end of the log",
        ));
    }
    // With `ASYNC_FLUSH`, a power cut could otherwise make the master lose records that the standby has copied.
    if broker.store.log().flushed_offset().get() < end {
        broker.store.log_store().flush()?;
    }
    (range.first, range.end, range.time) = (first, end, time);
    range.catalog = catalog.id;
    range.cluster = broker.identity.cluster.to_string();
    range.set = broker.identity.name.to_string();
    range.file_size = broker.store.log().file_size();
    range.has_standby = broker.log.has_standby();
    // Each deletion of a topic has a higher log offset than the previous one, so this maximum changes with every
    // deletion.
    let deletions = broker.store.queues().deleted_topics().into_iter();
    range.deletions = deletions
        .map(|(_, log_offset)| log_offset)
        .max()
        .unwrap_or(0);
    let users = broker
        .access
        .as_ref()
        .and_then(|access| access.users().ok());
    range.users = users.map(|users| format!("{:?}", users.catalog_version()));
    let answer = success(request).with_ext(RANGE_FIELD, &String::from_utf8_lossy(&range.to_wire()));
    // The standby needs a new queue list only if it has no copy of the log, if its copy begins before `first`, or if a
    // topic was deleted.
    if report.first >= Some(first) && report.deletions == range.deletions {
        return Ok(answer);
    }
    Ok(answer.with_body(compressed_queue_list(broker, first)?))
}

/// Returns a range of the commit log. Two optional request fields change that:
///
/// - `BACKED_UP_FIELD`: the backup has succeeded. The broker stores the time for its metrics, and reads nothing.
/// - `DAMAGED_FIELD`: the backup has found a damaged record. The broker also scans the range for damage.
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
    let may_wait = true;
    match broker
        .store
        .log()
        .read(PhysicalOffset(offset), length as usize, may_wait)?
    {
        LogRead::Found(bytes) => {
            if request.ext.get(DAMAGED_FIELD).is_some() {
                find_damage(&broker.store, offset..offset + length)?;
            }
            Ok(success(request).with_body(bytes))
        }
        LogRead::WouldWait | LogRead::Absent => Err(Refusal::error(format!(
            "the log has no {length} bytes at offset {offset}. Retention may have deleted them just now: try again"
        ))),
    }
}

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
