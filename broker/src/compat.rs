//! Methods and module paths that earlier releases made public. They forward to the current code, so that programs
//! written against those releases still compile.

use std::sync::Arc;

use minimq_protocol::body::{SubscriptionGroupConfig, TopicConfig};

use crate::base::{Refusal, name_servers_of};
use crate::metadata::Wanted;
use crate::services::Broker;

#[doc(hidden)]
impl Broker {
    /// A number from 0 to `limit` − 1, for spreading load; 0 when `limit` is not positive.
    pub fn random_below(&self, limit: i32) -> i32 {
        if limit > 0 {
            fastrand::i32(0..limit)
        } else {
            0
        }
    }

    /// Runs `work` on the blocking pool. A stopping broker waits for it.
    pub fn in_background(self: &Arc<Self>, work: impl FnOnce(&Self) + Send + 'static) {
        let broker = self.clone();
        self.tasks.spawn_blocking(move || work(&broker));
    }

    /// Refuses changes on a slave.
    pub fn refuse_on_slave(&self) -> Result<(), Refusal> {
        self.log.refuse_on_slave()
    }

    /// Whether the journal needs no periodic maintenance. Also advances the offset up to which retention may delete the
    /// commit log.
    pub fn is_journal_idle(&self) -> bool {
        self.waiting.advance_retention();
        !self.has_journal_work()
    }

    /// A group's committed offset in a queue or, without one, the offset at which it would start.
    pub fn position(&self, group: &str, topic: &str, queue_id: i32) -> i64 {
        self.positions.position(group, topic, queue_id)
    }

    /// Like [`Broker::position`], but returns `None` if finding the offset would require reading messages.
    pub fn known_position(&self, group: &str, topic: &str, queue_id: i32) -> Option<i64> {
        self.positions.known_position(group, topic, queue_id)
    }

    /// The offset of a group's next pull, given that it has consumed the queue up to `consumed`.
    pub fn pulled(&self, group: &str, topic: &str, queue_id: i32, consumed: i64) -> i64 {
        self.positions
            .next_pull_offset(group, topic, queue_id, consumed)
    }

    /// The configured name servers.
    pub fn name_servers(&self) -> Vec<String> {
        name_servers_of(&self.config.get())
    }

    /// Returns a consumer group's settings, creating the group if it is missing and auto-creation is allowed.
    pub fn group_or_create(self: &Arc<Self>, group: &str) -> Option<Arc<SubscriptionGroupConfig>> {
        self.metadata.group_or_create(group)
    }

    /// Returns the configuration of the topic that a send names, creating the topic if it is missing and auto-creation
    /// is allowed.
    pub fn topic_for_send(
        self: &Arc<Self>,
        wanted: Wanted<'_>,
    ) -> Result<Arc<TopicConfig>, Refusal> {
        self.metadata.topic_for_send(wanted)
    }

    /// Returns a topic's configuration, creating the topic with these settings if it is missing.
    pub fn topic_or_create(
        self: &Arc<Self>,
        topic: &str,
        queues: i32,
        perm: i32,
        sys_flag: i32,
    ) -> Result<Arc<TopicConfig>, Refusal> {
        self.metadata.topic_or_create(topic, queues, perm, sys_flag)
    }

    /// Chooses a queue for a message without a queue id.
    pub fn any_queue(&self, topic: &TopicConfig) -> i32 {
        self.metadata.random_queue(topic)
    }

    /// The queue to which a delayed or transactional message is delivered now. `chosen` is the queue that it was sent
    /// to, which the topic may no longer have.
    pub fn queue_now(&self, topic: &str, chosen: i32) -> i32 {
        self.metadata.delivery_queue(topic, chosen)
    }
}

/// Access control.
#[doc(hidden)]
pub mod access {
    pub use crate::requests::access::allowed_send;
}

/// The broker.
#[doc(hidden)]
pub mod broker {
    pub use crate::base::{Identity, StartError};
    pub use crate::services::Broker;
    pub use crate::start::Running;
}

/// The connected clients.
#[doc(hidden)]
pub mod client_registry {
    pub use crate::clients::{ClientRegistry, GroupView, Member, Notices, Subscription};
    pub use crate::selector::{PullFilter, filter_of, selector_of};
}

/// Refusals.
#[doc(hidden)]
pub mod request {
    pub use crate::base::Refusal;
}

/// Statistics.
#[doc(hidden)]
pub mod stats {
    pub use crate::requests::statistics::view;
    pub use crate::statistics::*;
}

/// Topics.
#[doc(hidden)]
pub mod topic {
    pub use crate::metadata::Wanted;
    pub use crate::state::{MAX_QUEUES, TopicTable};
}

/// SQL and tag filters.
#[doc(hidden)]
pub mod filter {
    pub use crate::selector::{
        PullFilter, bloom, filter_of, registered, selector_of, sql, stored_bits,
    };
}
