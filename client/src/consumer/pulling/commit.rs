//! Commits a consumer's offset in one queue.
//!
//! Only the queue's current owner may commit, because a former owner's stale offset would move the group backwards.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::offset_store::{CommitKind, OffsetStore};
use super::queue::{AssignedQueue, Phase};
use crate::consumer::status::ConsumerPart;
use crate::error::effects::SideEffects;
use crate::error::{Error, Result};

/// An unchanged offset is committed again after this time, in case the broker has lost it.
const RECOMMIT_INTERVAL: Duration = Duration::from_secs(30);
/// How long a commit waits for the queue's lock to be renewed, if the lock may have been lost.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns `SideEffects::None` if nothing was written.
pub(super) async fn commit(
    store: &OffsetStore,
    queue: &AssignedQueue,
    kind: CommitKind,
) -> Result<SideEffects> {
    let mut last = queue.last_commit.lock().await;
    let offset = queue.committable();
    // A confirmed commit waits for the broker's answer. A one-way commit does not, and may have been lost, so it cannot
    // replace a confirmed commit.
    let is_up_to_date = last.offset == Some(offset)
        && match kind {
            CommitKind::Confirmed => last.is_confirmed,
            CommitKind::Oneway => last.at.elapsed() < RECOMMIT_INTERVAL,
        };
    // During a seek, `offset` is still the position from before the seek.
    if is_up_to_date || last.is_final || matches!(queue.phase(), Phase::SeekingTo(_)) {
        return Ok(SideEffects::None);
    }
    if matches!(store, OffsetStore::Broker { .. }) {
        check_ownership(queue).await?;
    }
    store.write(&queue.queue, offset, kind).await?;
    let was_already_confirmed = last.is_confirmed && last.offset == Some(offset);
    last.is_confirmed = kind == CommitKind::Confirmed || was_already_confirmed;
    last.offset = Some(offset);
    last.at = Instant::now();
    Ok(SideEffects::Possible)
}

/// Fails if this consumer may have lost the queue's lock, or if the offset to commit is no longer valid at the master.
async fn check_ownership(queue: &AssignedQueue) -> Result<()> {
    let master = match queue
        .membership
        .core
        .master(&queue.queue.topic, &queue.queue.broker_name)
        .await
    {
        // There is no master, so the commit goes to a slave. A slave has no locks to check, and a commit there never
        // moves the master's offset back.
        Err(Error::BrokerNotFound { .. }) => return Ok(()),
        master => master?,
    };
    // If the master has lost messages that this consumer read, and has reused their offsets, the offset to commit is
    // wrong. `verify_continuity` then rewinds the queue.
    if !queue.verify_continuity(&master).await? {
        return Err(queue.not_owner_error());
    }
    // Broadcast and manually assigned queues have no lock.
    let Some(lease) = &queue.lease else {
        return Ok(());
    };
    match timeout(RENEWAL_TIMEOUT, lease.confirm_owner()).await {
        Ok(true) => Ok(()),
        Ok(false) => Err(queue.not_owner_error()),
        Err(_) => Err(Error::Timeout {
            what: format!("{master} did not renew the lock of {}", queue.queue),
            after: RENEWAL_TIMEOUT,
        }),
    }
}

/// A periodic commit is one-way. Once the offset has stopped moving, one confirmed commit follows, so that an idle
/// consumer can stop without committing again.
async fn periodic_commit(store: &OffsetStore, queue: &AssignedQueue) -> Result<()> {
    let is_idle = queue.last_commit.lock().await.offset == Some(queue.committable());
    commit(store, queue, CommitKind::Oneway).await?;
    if is_idle {
        commit(store, queue, CommitKind::Confirmed).await?;
    }
    Ok(())
}

/// Never returns.
pub(super) async fn commit_periodically(store: &OffsetStore, queue: &AssignedQueue) {
    let membership = &queue.membership;
    let mut health_problem = None;
    loop {
        sleep(membership.settings.commit_every).await;
        match periodic_commit(store, queue).await {
            Ok(()) => health_problem = None,
            // The offset file of a broadcasting consumer cannot be written.
            Err(error @ Error::Io { .. }) => {
                let part = ConsumerPart::Queue((*queue.queue).clone());
                health_problem
                    .get_or_insert_with(|| membership.health.indicator(part))
                    .report_failure(&error);
            }
            // No health report is needed: the queue's pulls already report an unreachable broker.
            Err(error) => {
                tracing::debug!(queue = %queue.queue, %error, "the offset was not committed; it is tried again")
            }
        }
    }
}

/// Forbids further commits of the queue. `result` is the result of the final commit. If that commit failed and no
/// earlier one has stored the offset, a lost commit is reported.
pub(super) async fn finalize_commits(queue: &AssignedQueue, result: Result<()>) {
    let mut last = queue.last_commit.lock().await;
    last.is_final = true;
    let offset = queue.committable();
    let is_stored = last.is_confirmed && last.offset == Some(offset);
    if let Err(error) = result
        && !is_stored
    {
        queue
            .membership
            .health
            .report_lost_commit(&queue.queue, offset, error);
    }
}
