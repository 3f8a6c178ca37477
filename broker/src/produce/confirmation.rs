//! Decides what the broker must wait for between appending a message and answering its producer, and which response
//! code it sends.

use minimq_protocol::code::response;

use crate::log::DurabilityWait;

use super::Plan;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Wait {
    Nothing,
    /// The flush to disk, or replication to the slaves.
    Durability,
    /// The send has created its topic, which must first be on disk and registered with the name servers.
    NewTopic,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Confirmation {
    pub(crate) wait: Wait,
    /// Replication is required, but no slave is available.
    lacks_slave: bool,
}

impl Confirmation {
    pub(crate) fn of(plan: &Plan<'_>, durability: DurabilityWait) -> Self {
        let wait = if plan.created_topic {
            Wait::NewTopic
        } else if durability.must_wait() {
            Wait::Durability
        } else {
            Wait::Nothing
        };
        Self {
            wait,
            lacks_slave: durability.lacks_slave,
        }
    }

    /// The response code, given the code with which the wait ended. A missing slave takes precedence over a flush
    /// timeout.
    pub(crate) fn code(self, wait_code: i32) -> i32 {
        if self.lacks_slave {
            response::SLAVE_NOT_AVAILABLE
        } else {
            wait_code
        }
    }
}
