//! Admin requests that create, read and delete consumer groups at brokers.

use minimq_protocol::Command;
use minimq_protocol::body::{SubscriptionGroupConfig, SubscriptionGroupWrapper};
use minimq_protocol::code::request;
use minimq_protocol::header::DeleteSubscriptionGroupRequest;
use minimq_protocol::name;

use super::attributes::{as_changes, keys_to_set};
use super::{Admin, unsupported_setting};
use crate::error::Result;
use crate::error::effects::SideEffects;

impl Admin {
    /// Creates or changes a group at one broker (200).
    ///
    /// It sets the group's `attributes`, and keeps those that are not named. The key `-name` removes one. Fails if the
    /// broker has ignored the settings of RocketMQ 5.
    pub async fn create_group(&self, addr: &str, group: &SubscriptionGroupConfig) -> Result<()> {
        name::check_group(&group.group_name)?;
        let body = SubscriptionGroupConfig {
            attributes: group.attributes.as_ref().map(as_changes),
            ..group.clone()
        };
        let request = Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP)
            .with_body(body.to_wire());
        self.call(addr, request).await?;
        let Some(setting) = setting_of_rocketmq_5(group).filter(|_| self.dry_run_log.is_none())
        else {
            return Ok(());
        };
        let stored = self.group_config(addr, &group.group_name).await;
        match stored.map_err(|error| SideEffects::Possible.wrap_error(error))? {
            Some(stored) if setting_of_rocketmq_5(&stored).is_some() => Ok(()),
            _ => Err(unsupported_setting(addr, setting)),
        }
    }

    /// Creates or changes a group at every master of a cluster. Returns the addresses of the brokers.
    pub async fn create_group_in_cluster(
        &self,
        cluster: &str,
        group: &SubscriptionGroupConfig,
    ) -> Result<Vec<String>> {
        let mut done = Vec::new();
        let mut effects = SideEffects::None;
        for (_, addr) in self.masters_to_change(cluster).await? {
            effects.track(self.create_group(&addr, group).await)?;
            done.push(addr);
        }
        Ok(done)
    }

    /// All groups of a broker (201).
    pub async fn groups(&self, addr: &str) -> Result<SubscriptionGroupWrapper> {
        let request = Command::request(request::GET_ALL_SUBSCRIPTIONGROUP_CONFIG);
        self.fetch_with_long_timeout(addr, request, SubscriptionGroupWrapper::from_json)
            .await
    }

    /// One group's settings at a broker.
    pub async fn group_config(
        &self,
        addr: &str,
        group: &str,
    ) -> Result<Option<SubscriptionGroupConfig>> {
        Ok(self
            .groups(addr)
            .await?
            .subscription_group_table
            .remove(group))
    }

    /// Deletes a group at one broker (207), and also its offsets if `remove_offsets` is set.
    pub async fn delete_group(&self, addr: &str, group: &str, remove_offsets: bool) -> Result<()> {
        let header = DeleteSubscriptionGroupRequest {
            group_name: group,
            remove_offset: remove_offsets,
            clean_offset: Some(remove_offsets),
        };
        self.call(
            addr,
            Command::request_with(request::DELETE_SUBSCRIPTIONGROUP, &header),
        )
        .await
        .map(drop)
    }
}

/// The name of a setting that would be lost at a broker of RocketMQ 4, if the group has one.
fn setting_of_rocketmq_5(group: &SubscriptionGroupConfig) -> Option<&'static str> {
    if group.consume_message_orderly == Some(true) {
        Some("consumeMessageOrderly")
    } else if group.group_retry_policy.is_some() {
        Some("groupRetryPolicy")
    } else if !keys_to_set(group.attributes.as_ref()).is_empty() {
        Some("attributes")
    } else {
        None
    }
}
