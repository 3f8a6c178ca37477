//! When a stored send is confirmed, and with which code.

use minimq_protocol::code::response;

use crate::log::DurabilityWait;

use super::Plan;

/// What the answer to a stored send waits for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Wait {
    Nothing,
    /// The disk or the slaves.
    Durability,
    /// Its topic was just created, and has to be on disk and known to the name servers.
    NewTopic,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Confirmation {
    pub(crate) wait: Wait,
    lacks_slave: bool,
}

impl Confirmation {
    pub(crate) fn of(plan: &Plan<'_>, awaited: DurabilityWait) -> Self {
        let wait = if plan.made_topic {
            Wait::NewTopic
        } else if plan.waits && awaited.must_wait() {
            Wait::Durability
        } else {
            Wait::Nothing
        };
        Self {
            wait,
            lacks_slave: plan.waits && awaited.lacks_slave,
        }
    }

    /// The code of the answer, given that of the wait. That there is no slave matters more than a slow disk.
    pub(crate) fn code(self, waited: i32) -> i32 {
        if self.lacks_slave {
            response::SLAVE_NOT_AVAILABLE
        } else {
            waited
        }
    }
}
