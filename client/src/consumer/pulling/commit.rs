//! Commits the offset of a queue. Only its owner does so: the offset of a former one would move the group back.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::offset_store::{CommitKind, OffsetStore};
use super::queue::{AssignedQueue, Phase};
use crate::consumer::status::ConsumerPart;
use crate::effects::Effects;
use crate::error::{Error, Result};

/// An unchanged offset is committed again after this time, in case the broker has lost it.
const RECOMMIT: Duration = Duration::from_secs(30);
/// How long a commit waits for the renewal of a lock that has become uncertain.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn commit(
    store: &OffsetStore,
    queue: &AssignedQueue,
    kind: CommitKind,
) -> Result<Effects> {
    let mut last = queue.last_commit.lock().await;
    let offset = queue.committable();
    let is_done = last.offset == Some(offset)
        && match kind {
            CommitKind::Confirmed => last.is_confirmed,
            CommitKind::Oneway => last.at.elapsed() < RECOMMIT,
        };
    if is_done || last.is_final || matches!(queue.phase(), Phase::MovesTo(_)) {
        return Ok(Effects::None);
    }
    if matches!(store, OffsetStore::Broker { .. }) {
        check_ownership(queue).await?;
    }
    store.write(&queue.queue, offset, kind).await?;
    last.is_confirmed =
        kind == CommitKind::Confirmed || last.is_confirmed && last.offset == Some(offset);
    last.offset = Some(offset);
    last.at = Instant::now();
    Ok(Effects::Possible)
}

async fn check_ownership(queue: &AssignedQueue) -> Result<()> {
    let master = match queue
        .membership
        .core
        .master(&queue.queue.topic, &queue.queue.broker_name)
        .await
    {
        // The commit goes to a slave, which grants no locks, and never moves the master's offset back.
        Err(Error::BrokerNotFound { .. }) => return Ok(()),
        master => master?,
    };
    if !queue.continues_at(&master).await? {
        return Err(queue.not_owner());
    }
    let Some(lease) = &queue.lease else {
        return Ok(());
    };
    match timeout(RENEWAL_TIMEOUT, lease.confirm_owner()).await {
        Ok(true) => Ok(()),
        Ok(false) => Err(queue.not_owner()),
        Err(_) => Err(Error::Timeout {
            what: format!("{master} did not renew the lock of {}", queue.queue),
            after: RENEWAL_TIMEOUT,
        }),
    }
}

/// A busy queue waits for no answer. The offset of an idle one is confirmed once, so that a stop needs no broker for it.
async fn commit_in_passing(store: &OffsetStore, queue: &AssignedQueue) -> Result<()> {
    let is_idle = queue.last_commit.lock().await.offset == Some(queue.committable());
    commit(store, queue, CommitKind::Oneway).await?;
    if is_idle {
        commit(store, queue, CommitKind::Confirmed).await?;
    }
    Ok(())
}

/// Commits regularly, and never returns.
pub(super) async fn keep_committed(store: &OffsetStore, queue: &AssignedQueue) {
    let membership = &queue.membership;
    let mut problem = None;
    loop {
        sleep(membership.settings.commit_every).await;
        match commit_in_passing(store, queue).await {
            Ok(()) => problem = None,
            Err(error @ Error::Io { .. }) => {
                let part = ConsumerPart::Queue((*queue.queue).clone());
                problem
                    .get_or_insert_with(|| membership.health.indicator(part))
                    .report_failure(&error);
            }
            // The pulls of the queue report a broker that is away.
            Err(error) => {
                tracing::debug!(queue = %queue.queue, %error, "the offset was not committed; it is tried again")
            }
        }
    }
}

/// The end of all commits of a closed queue. `result` is that of the last one.
pub(super) async fn end_commits(queue: &AssignedQueue, result: Result<()>) {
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
