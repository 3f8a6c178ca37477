//! Creates consumer groups when a consumer first uses them.

use std::sync::Arc;

use minimq_protocol::body::SubscriptionGroupConfig;
use minimq_protocol::code::response;
use minimq_protocol::name;

use crate::broker::Broker;
use crate::request::Refusal;

#[doc(hidden)]
impl Broker {
    /// The group. Created with default settings if it does not exist and may be created. `None`: see `Broker::no_group`.
    pub fn group_or_create(self: &Arc<Self>, group: &str) -> Option<Arc<SubscriptionGroupConfig>> {
        if let Some(known) = self.groups.get(group) {
            return Some(known);
        }
        if group.is_empty() || !self.makes_groups(group) {
            return None;
        }
        let made = SubscriptionGroupConfig::new(group);
        if self.config.get().is_slave() {
            // Its table is a copy of its master's.
            return Some(Arc::new(made));
        }
        let (limit, now_ms) = (self.config.get().max_groups, self.clock.now_ms());
        let (group, new) = self.groups.add(made, limit, now_ms).ok()?;
        if new {
            tracing::info!(group = %group.group_name, "consumer group created");
            self.in_background(|broker| {
                if let Err(error) = broker.groups.save_changes() {
                    tracing::error!(%error, "a new consumer group is not saved yet");
                }
            });
        }
        Some(group)
    }

    fn makes_groups(&self, group: &str) -> bool {
        self.config.get().broker.auto_create_subscription_group || name::is_system_group(group)
    }

    /// The refusal for a group that [`Broker::group_or_create`] does not give: with the remark `missing`, unless the
    /// limit of groups is the reason.
    pub(crate) fn no_group(&self, group: &str, missing: String) -> Refusal {
        let limit = self.config.get().max_groups;
        let remark = if self.makes_groups(group) && self.groups.len() >= limit {
            too_many(limit)
        } else {
            missing
        };
        Refusal::new(response::SUBSCRIPTION_GROUP_NOT_EXIST, remark)
    }
}

/// Why there is no other group.
pub(super) fn too_many(limit: usize) -> String {
    format!("the broker has {limit} groups, no more are allowed (maxGroups)")
}
