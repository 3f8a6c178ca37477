//! The sends that a resize or a drain refuses. Routes cannot do that: producers keep theirs for half a minute.

use minimq_common::acl::internal::is_retry_or_dlq_topic;
use minimq_protocol::internal::catalog::entries::SetState;
use minimq_protocol::name;
use minimq_protocol::refusal::RefusalKind;

use crate::base::Refusal;

use super::Sends;

impl Sends {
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
        let finishes_work =
            || is_retry_or_dlq_topic(topic) || topic == name::reply_topic(&self.identity.cluster);
        match entry.state {
            SetState::Active => Ok(()),
            SetState::Draining if !(entry.sealed || is_new) || finishes_work() => Ok(()),
            state => refuse(format!(
                "Set {set} is {state}: send to another set, or see `mqadmin broker resume`"
            )),
        }
    }
}
