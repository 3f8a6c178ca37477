//! Delays the answer to a topic's purge or deletion until the topic's manifest in the archive (tiered storage) records
//! it. Until then, a restore from the archive would bring the messages back.

use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::header::TROUBLE;

use crate::archiver::Archiver;
use crate::base::Refusal;

/// This and `DELETION_TIMEOUT` are shorter than the request timeouts of the admin tools.
const PURGE_TIMEOUT: Duration = Duration::from_secs(6);
const DELETION_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) enum Removal {
    Purge { topic: String },
    Deletion { topic: String },
}

impl Removal {
    /// Waits for the manifest's update. If that fails, a purge is answered with an error, and a deletion with a
    /// warning.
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
                    .map_err(|cause| Refusal::error(warning(&topic, &cause)))
            }
            // Tools stop at an error, and would leave the topic at the other brokers and the name servers.
            Self::Deletion { topic } => {
                if let Err(cause) = archiver.persist_removal(&topic, DELETION_TIMEOUT).await {
                    let warning = warning(&topic, &cause);
                    tracing::warn!("{warning}");
                    return Ok(answer.with_ext(TROUBLE, &warning).with_remark(warning));
                }
                Ok(answer)
            }
        }
    }
}

fn warning(topic: &str, cause: &Refusal) -> String {
    format!(
        "the messages of topic {topic} are removed, but the archive does not know that yet, so a restore or an export would bring them \
         back. The master tells it as soon as it can. The cause: {}",
        cause.remark
    )
}
