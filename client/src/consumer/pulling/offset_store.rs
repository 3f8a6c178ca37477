//! Reads and commits a consumer's offsets. They are stored at the brokers or, for a broadcasting consumer, in a local
//! file.

use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::body::MessageQueue;
use minimq_protocol::header::BY_CONSUMER_FIELD;

use super::offset_file::OffsetFile;
use crate::connection::core::Core;
use crate::connection::queue_offsets::commit_offset_request;
use crate::consumer::membership::Membership;
use crate::consumer::settings::StartFrom;
use crate::error::{Error, Result};

pub(crate) const OFFSET_TIMEOUT: Duration = Duration::from_secs(5);
/// How often an unanswered commit checks whether the master has changed.
const MASTER_CHECK_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CommitKind {
    /// Waits for the broker's answer.
    Confirmed,
    Oneway,
}

#[derive(Clone)]
pub(super) enum OffsetStore {
    Broker { core: Arc<Core>, group: String },
    File(Arc<OffsetFile>),
}

impl OffsetStore {
    pub(super) async fn open(membership: &Membership) -> Result<Self> {
        let Membership {
            core,
            group,
            settings,
            ..
        } = membership;
        if !settings.broadcast {
            return Ok(Self::Broker {
                core: core.clone(),
                group: group.clone(),
            });
        }
        let folder = core.settings.offset_dir.join(group);
        let file = OffsetFile::open(
            folder,
            core.settings.instance.clone(),
            settings.start_from() == StartFrom::End,
        );
        Ok(Self::File(file.await?))
    }

    /// `None` means that no offset is stored. A failed lookup is an error.
    pub(super) async fn read(&self, queue: &MessageQueue) -> Result<Option<i64>> {
        match self {
            Self::Broker { core, group } => {
                let addr = core.master_or_slave(queue).await?;
                core.stored_offset(&addr, group, queue, OFFSET_TIMEOUT)
                    .await
            }
            Self::File(file) => Ok(file.read(queue).map(|entry| entry.offset)),
        }
    }

    pub(super) async fn write(
        &self,
        queue: &MessageQueue,
        offset: i64,
        kind: CommitKind,
    ) -> Result<()> {
        match self {
            Self::Broker { core, group } => {
                let addr = core.master_or_slave(queue).await?;
                let request =
                    commit_offset_request(group, queue, offset).with_ext(BY_CONSUMER_FIELD, "true");
                match kind {
                    CommitKind::Confirmed => tokio::select! {
                        biased;
                        answer = core.call(&addr, request, OFFSET_TIMEOUT) => answer.map(drop),
                        error = wait_for_new_master(core, queue, &addr) => Err(error),
                    },
                    CommitKind::Oneway => Ok(core.remoting.oneway(&addr, request).await?),
                }
            }
            Self::File(file) => file.write(queue, offset).await,
        }
    }
}

/// Waits until the route names a master other than `addr`, and returns the error with which to abandon the commit.
/// Otherwise a hung master would block the queue's next commit until the timeout, even after a failover.
async fn wait_for_new_master(core: &Core, queue: &MessageQueue, addr: &str) -> Error {
    let started = tokio::time::Instant::now();
    loop {
        tokio::time::sleep(MASTER_CHECK_INTERVAL).await;
        core.refresh_route_after_error(&queue.topic).await;
        if let Some(master) = core
            .routes
            .master(&queue.broker_name)
            .filter(|master| master != addr)
        {
            return Error::Timeout {
                what: format!(
                    "{addr} did not confirm the offset of {queue} before {master} became master"
                ),
                after: started.elapsed(),
            };
        }
    }
}
