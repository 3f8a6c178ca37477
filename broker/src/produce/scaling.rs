//! Refuses sends during two scaling operations: while a topic is paused for a change of its queue count, and while this
//! broker set is being drained for removal. Taking the queues out of the topic's route is not enough, because producers
//! cache routes for 30 s.

use minimq_common::acl::is_retry_or_dlq_topic;
use minimq_protocol::catalog::entries::SetState;
use minimq_protocol::name;
use minimq_protocol::refusal::RefusalKind;

use super::Sends;
use crate::base::Refusal;

impl Sends {
    /// A draining set always accepts retries, dead letters and replies. It accepts other sends only to existing topics,
    /// and only until it is sealed (closed to new messages).
    #[cold]
    pub(super) fn check_scaling(&self, topic: &str, creates_topic: bool) -> Result<(), Refusal> {
        let refuse = |why: String| Err(Refusal::unavailable(RefusalKind::StaleRoute, why));
        let catalog = &self.log.tables().catalog;
        if catalog.is_paused(topic) {
            return refuse(format!(
                "Topic {topic} is paused while its queues change, to keep the order: send again later"
            ));
        }
        let set_name = &self.identity.name;
        let set_entry = catalog.broker_set(set_name).unwrap_or_default();
        let is_retry_or_reply =
            || is_retry_or_dlq_topic(topic) || topic == name::reply_topic(&self.identity.cluster);
        let accepts_while_draining = !set_entry.sealed && !creates_topic;
        match set_entry.state {
            SetState::Active => Ok(()),
            SetState::Draining if accepts_while_draining || is_retry_or_reply() => Ok(()),
            state => refuse(format!(
                "Set {set_name} is {state}: send to another set, or see `mqadmin broker resume`"
            )),
        }
    }
}
