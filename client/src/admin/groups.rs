//! Admin requests that create, read and delete consumer groups at brokers. A "full" group includes the settings added
//! by RocketMQ 5.

use minimq_protocol::Command;
use minimq_protocol::body::{
    FullGroup, FullGroupTable, GroupExtras, SubscriptionGroupConfig, SubscriptionGroupWrapper,
};
use minimq_protocol::code::request;
use minimq_protocol::header::DeleteSubscriptionGroupRequest;
use minimq_protocol::name;

use super::{Admin, unsupported_setting};
use crate::effects::SideEffects;
use crate::error::Result;

impl Admin {
    /// Creates or changes a group at one broker (200).
    pub async fn create_group(&self, addr: &str, group: &SubscriptionGroupConfig) -> Result<()> {
        self.create_full_group(addr, &group.clone().into()).await
    }

    /// As [`create_group`](Self::create_group), with the settings of RocketMQ 5. Reads the group back, and fails if the
    /// broker has ignored those settings.
    #[doc(hidden)]
    pub async fn create_full_group(&self, addr: &str, group: &FullGroup) -> Result<()> {
        name::check_group(&group.group_name)?;
        let request = Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP)
            .with_body(group.to_wire());
        self.call(addr, request).await?;
        // Without a RocketMQ 5 setting, or in a dry run, there is nothing to verify.
        let setting_to_name_in_error = match &group.extras {
            _ if self.dry_run_log.is_some() => return Ok(()),
            GroupExtras {
                consume_message_orderly: Some(true),
                ..
            } => "consumeMessageOrderly",
            GroupExtras {
                group_retry_policy: Some(_),
                ..
            } => "groupRetryPolicy",
            GroupExtras {
                attributes: Some(_),
                ..
            } => "attributes",
            _ => return Ok(()),
        };
        let stored = self.full_group(addr, &group.group_name).await;
        match stored.map_err(|error| SideEffects::Possible.wrap_error(error))? {
            Some(stored) if stored.extras != GroupExtras::default() => Ok(()),
            _ => Err(unsupported_setting(addr, setting_to_name_in_error)),
        }
    }

    /// All groups of a broker with the settings of RocketMQ 5 (201).
    #[doc(hidden)]
    pub async fn full_groups(&self, addr: &str) -> Result<FullGroupTable> {
        let request = Command::request(request::GET_ALL_SUBSCRIPTIONGROUP_CONFIG);
        self.fetch_with_long_timeout(addr, request, FullGroupTable::from_json)
            .await
    }

    /// One group of a broker with the settings of RocketMQ 5, or `None` if it does not exist.
    #[doc(hidden)]
    pub async fn full_group(&self, addr: &str, group: &str) -> Result<Option<FullGroup>> {
        Ok(self
            .full_groups(addr)
            .await?
            .subscription_group_table
            .remove(group))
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
