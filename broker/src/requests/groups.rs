//! Admin requests for consumer groups. Changes are only parsed here, into a `SettingChange` that the caller applies.

use std::sync::Arc;

use minimq_common::acl::{AccessLevel, Rights};
use minimq_protocol::Command;
use minimq_protocol::body::{GroupsToSet, SubscriptionGroupConfig};
use minimq_protocol::code::response;
use minimq_protocol::header::{DeleteSubscriptionGroupRequest, GetSubscriptionGroupConfigRequest};

use super::context::{Handled, success};
use super::settings::SettingChange;
use crate::base::Refusal;
use crate::services::Broker;

pub(super) fn parse_update(broker: &Broker, request: &Command) -> Result<SettingChange, Refusal> {
    broker.log.refuse_on_slave()?;
    let group = SubscriptionGroupConfig::from_json(&request.body)
        .map_err(|error| Refusal::error(format!("the body is not a consumer group: {error}")))?;
    Ok(SettingChange::Groups(vec![group]))
}

pub(super) fn parse_update_list(
    broker: &Broker,
    request: &Command,
) -> Result<SettingChange, Refusal> {
    broker.log.refuse_on_slave()?;
    let list = GroupsToSet::from_json(&request.body).map_err(|error| {
        Refusal::error(format!(
            "the body is not a list of consumer groups: {error}"
        ))
    })?;
    Ok(SettingChange::Groups(list.groups))
}

pub(crate) fn get_all(broker: &Arc<Broker>, request: &Command, rights: &Rights) -> Handled {
    let mut body = broker.groups.to_body();
    body.subscription_group_table
        .retain(|group, _| rights.may_list([AccessLevel::List.on_group(group)]));
    Ok(success(request).with_body(body.to_wire()))
}

pub(super) fn parse_delete(broker: &Broker, request: &Command) -> Result<SettingChange, Refusal> {
    broker.log.refuse_on_slave()?;
    let header: DeleteSubscriptionGroupRequest<'_> = request.header()?;
    Ok(SettingChange::DeleteGroup {
        group: header.group_name.to_owned(),
        // Clients send this option under either of two names.
        removes_offsets: header.remove_offset || header.clean_offset == Some(true),
    })
}

/// Answers the RocketMQ 5.x request for the settings of one group. Unlike RocketMQ 5.3, does not create a missing
/// group.
pub(crate) fn get(broker: &Arc<Broker>, request: &Command) -> Handled {
    let header: GetSubscriptionGroupConfigRequest<'_> = request.header()?;
    let Some(group) = broker.groups.get(header.group) else {
        let remark = format!("No group in this broker. group: {}", header.group);
        return Err(Refusal::new(response::SUBSCRIPTION_GROUP_NOT_EXIST, remark));
    };
    Ok(success(request).with_body(group.to_wire()))
}
