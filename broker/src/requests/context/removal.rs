//! Delays the answer to a topic's purge or deletion until the topic's manifest in the archive records that removal.
//! Until then, a restore from the archive would bring the messages back.

use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::header::TROUBLE;

use crate::archiver::Archiver;
use crate::base::Refusal;

// Both timeouts are shorter than those of the admin tools' requests.
const PURGE_TIMEOUT: Duration = Duration::from_secs(6);
const DELETION_TIMEOUT: Duration = Duration::from_secs(2);

/// A removal that this broker has already applied locally.
pub(crate) enum Removal {
    Purge { topic: String },
    Deletion { topic: String },
}

impl Removal {
    /// If the manifest's update fails, a purge returns an error. A deletion still succeeds, with a warning in the
    /// remark and in the header field `TROUBLE`.
    pub(super) async fn wait_until_recorded(
        self,
        archiver: &Arc<Archiver>,
        answer: Command,
    ) -> Result<Command, Refusal> {
        match self {
            Self::Purge { topic } => {
                let recorded = archiver.persist_removal(&topic, PURGE_TIMEOUT).await;
                recorded
                    .map(|()| answer)
                    .map_err(|cause| Refusal::error(unrecorded_removal_message(&topic, &cause)))
            }
            // A deletion must not fail here: an admin tool stops at the first error, so it would not go on to delete
            // the topic at the other brokers and the name servers.
            Self::Deletion { topic } => {
                if let Err(cause) = archiver.persist_removal(&topic, DELETION_TIMEOUT).await {
                    let warning = unrecorded_removal_message(&topic, &cause);
                    tracing::warn!("{warning}");
                    return Ok(answer.with_ext(TROUBLE, &warning).with_remark(warning));
                }
                Ok(answer)
            }
        }
    }
}

fn unrecorded_removal_message(topic: &str, cause: &Refusal) -> String {
    format!(
        "the messages of topic {topic} are removed, but the archive does not know that yet, so a restore or an export \
         would bring them back. The master tells it as soon as it can. The cause: {}",
        cause.remark
    )
}
