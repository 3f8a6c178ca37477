//! Creates consumer groups automatically when a consumer first uses them, within the limits on their names and number.

use std::sync::Arc;

use minimq_protocol::body::SubscriptionGroupConfig;
use minimq_protocol::code::response;
use minimq_protocol::name;

use crate::base::Refusal;
use crate::log::journal::{StoreLog, Writer};
use crate::state::Change;

use super::Metadata;

impl Metadata {
    /// Returns the group, creating it with default settings if that is allowed. Returns `None` if it does not exist and
    /// may not be created.
    pub(crate) fn group_or_create(&self, group: &str) -> Option<Arc<SubscriptionGroupConfig>> {
        if let Some(known) = self.groups.get(group) {
            return Some(known);
        }
        if group.is_empty() || !self.may_auto_create_group(group) || check_new_name(group).is_err()
        {
            return None;
        }
        let created = Arc::new(SubscriptionGroupConfig::new(group));
        // The group may consume even if it cannot be persisted: on a slave, or while too few replicas are in sync.
        if self.config.get().is_slave() {
            return Some(created);
        }
        let Ok(mut writer) = self.log.writer() else {
            return Some(created);
        };
        // Another request may have created the group before this one got the lock.
        if let Some(known) = self.groups.get(group) {
            return Some(known);
        }
        match self.add_group(&mut writer, (*created).clone()) {
            Ok(()) => tracing::info!(group, "consumer group created"),
            // A refusal without a `kind` concerns the group itself, for example because of `maxGroups`. One with a
            // `kind` only means that the broker cannot write at the moment.
            Err(refusal) if refusal.kind.is_none() => return None,
            Err(_) => {}
        }
        Some(created)
    }

    pub(crate) fn check_group_exists(&self, group: &str) -> Result<(), Refusal> {
        if self.groups.contains(group) {
            return Ok(());
        }
        Err(self.group_missing(group))
    }

    pub(crate) fn check_room_for_groups(&self, added: usize) -> Result<(), Refusal> {
        let count = self.groups.len();
        let limit = self.config.get().max_groups;
        if added == 0 || count + added <= limit {
            return Ok(());
        }
        Err(Refusal::error(if count >= limit {
            group_limit_remark(limit)
        } else {
            format!(
                "the broker has {count} groups, and {added} more would be over {limit} (maxGroups)"
            )
        }))
    }

    pub(super) fn add_group(
        &self,
        writer: &mut Writer<'_, StoreLog>,
        group: SubscriptionGroupConfig,
    ) -> Result<(), Refusal> {
        self.check_room_for_groups(1)?;
        writer.write([Change::Group(
            self.groups.version().next(self.clock.now_ms()),
            group.into(),
        )])
    }

    pub(crate) fn may_auto_create_group(&self, group: &str) -> bool {
        self.config.get().broker.auto_create_subscription_group || name::is_system_group(group)
    }

    /// The refusal to send after [`Metadata::group_or_create`] has returned `None`. Its text is `default_remark`,
    /// unless the cause is an invalid name or `maxGroups`.
    pub(crate) fn missing_group_refusal(&self, group: &str, default_remark: String) -> Refusal {
        if let Err(why) = check_new_name(group) {
            return Refusal::new(response::SUBSCRIPTION_GROUP_NOT_EXIST, why);
        }
        let limit = self.config.get().max_groups;
        let remark = if self.may_auto_create_group(group) && self.groups.len() >= limit {
            group_limit_remark(limit)
        } else {
            default_remark
        };
        Refusal::new(response::SUBSCRIPTION_GROUP_NOT_EXIST, remark)
    }
}

fn group_limit_remark(limit: usize) -> String {
    format!("the broker has {limit} groups, no more are allowed (maxGroups)")
}

/// Refuses a new group whose name would make an invalid retry topic. Existing groups are not checked.
pub(super) fn check_new_name(group: &str) -> Result<(), String> {
    let len = group.len();
    let max_len = name::MAX_TOPIC_LEN - name::RETRY_PREFIX.len();
    if len > max_len {
        return Err(format!(
            "the name of a group has at most {max_len} bytes, not {len}, because it is part of the name of its retry \
             topic: use a shorter one"
        ));
    }
    // The record format allows these bytes neither in a topic nor in a property value.
    if group.contains(['\0', '\u{1}', '\u{2}']) {
        return Err("the name of a group must not have the bytes 0, 1 or 2".to_owned());
    }
    Ok(())
}
