//! Refuses sends while a topic is paused for a change of its queue count, or while this broker set (a master and its
//! slaves) is being drained. Changing the routes is not enough, because producers cache them for 30 s.

use minimq_common::acl::internal::is_retry_or_dlq_topic;
use minimq_protocol::internal::catalog::entries::SetState;
use minimq_protocol::name;
use minimq_protocol::refusal::RefusalKind;

use crate::base::Refusal;

use super::Sends;

impl Sends {
    /// Checks a send against the states of topic and set in the catalog, the cluster-wide metadata. A draining set
    /// accepts sends to existing topics until it is sealed (closed to new messages). It always accepts retries, dead
    /// letters and replies. `is_new` means that the send would create the topic.
    #[cold]
    pub(super) fn check_scaling(&self, topic: &str, is_new: bool) -> Result<(), Refusal> {
        let refuse = |why: String| Err(Refusal::unavailable(RefusalKind::StaleRoute, why));
        let catalog = &self.log.tables().catalog;
        if catalog.is_paused(topic) {
            return refuse(format!(
                "Topic {topic} is paused while its queues change, to keep the order: send again later"
            ));
        }
        let set = &self.identity.name;
        let entry = catalog.broker_set(set).unwrap_or_default();
        let is_retry_or_reply =
            || is_retry_or_dlq_topic(topic) || topic == name::reply_topic(&self.identity.cluster);
        match entry.state {
            SetState::Active => Ok(()),
            SetState::Draining if !(entry.sealed || is_new) || is_retry_or_reply() => Ok(()),
            state => refuse(format!(
                "Set {set} is {state}: send to another set, or see `mqadmin broker resume`"
            )),
        }
    }
}
