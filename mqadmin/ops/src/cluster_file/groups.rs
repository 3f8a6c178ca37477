//! Plans the `groups` section, except for the groups' filters (see `filters.rs`).

use minimq_protocol::body::SubscriptionGroupConfig;
use minimq_protocol::name;
use minimq_protocol::settings::attributes::Owner;
use minimq_protocol::settings::limits::check_group;

use super::format::Group;
use super::plan::{Plan, Request};
use super::state::SetState;
use crate::connection::context::Context;
use crate::operations::groups::{GroupUpdate, parse_retry_policy};
use crate::operations::risks::Risk;
use crate::operations::topics::prefixed_changes;
use crate::queries::settings::settings_of_group;

/// A group's name must fit into the name of its retry topic.
const MAX_NAME_LEN: usize = name::MAX_TOPIC_LEN - name::RETRY_PREFIX.len();

pub(super) fn plan(cx: &Context, plan: &mut Plan, sets: &[SetState], name: &str, entry: &Group) {
    let update = checked_update(plan, name, entry);
    let attributes = plan.checked_attributes(
        &["groups", name, "attributes"],
        Owner::Group,
        &entry.attributes,
    );
    let default = SubscriptionGroupConfig::new(name);
    // A set that lacks the group starts from another set's settings, or else from the defaults.
    let template = sets
        .iter()
        .find_map(|set| set.groups.get(name))
        .unwrap_or(&default);
    let mut requested_sets = entry.sets.as_ref();
    // A catalog gives every set the same groups.
    if requested_sets.take_if(|_| plan.catalog.is_some()).is_some() {
        cx.reach.warn(format!(
            "`sets` of group {name} has no effect: with a catalog, a group is the same at all sets"
        ));
    }
    for set in plan.chosen_sets(&["groups", name, "sets"], requested_sets, sets) {
        let before = set.groups.get(name);
        let base = before.unwrap_or(template);
        let mut after = update.applied_to(base.clone());
        after
            .attributes
            .get_or_insert_default()
            .extend(attributes.clone());
        if let Err(error) = check_group(&after) {
            plan.add_error(&["groups", name, error.key()], error);
        }
        for risk in Risk::of_group(Some(base), &after) {
            let path = [&["groups", name], risk.setting_path()].concat();
            plan.add_risk(cx, &format!("group {name}"), &path, &risk);
        }
        let mut settings = settings_of_group(&after);
        if before.is_none() {
            // For a new group, the plan lists only the settings that differ from the defaults.
            let defaults = settings_of_group(&default);
            settings.retain(|key, value| defaults.get(key) != Some(value));
            plan.ok_or_add_error(&["groups", name], name::check_group(name));
            if name.len() > MAX_NAME_LEN {
                plan.add_error(
                    &["groups", name],
                    format!("a name has at most {MAX_NAME_LEN} bytes"),
                );
            }
        }
        after.attributes = prefixed_changes(
            before.and_then(|group| group.attributes.as_ref()),
            after.attributes,
        );
        plan.add_change(
            Some(set),
            format!("group {name}"),
            before.map(settings_of_group),
            &settings,
            Request::Group(after),
        );
    }
}

fn checked_update(plan: &mut Plan, name: &str, entry: &Group) -> GroupUpdate<'static> {
    if let Some(minutes @ ..0) = entry.consume_timeout_minute {
        plan.add_error(
            &["groups", name, "consumeTimeoutMinute"],
            format!("is {minutes}, it must be at least 0"),
        );
    }
    let policy = entry.group_retry_policy.as_ref();
    GroupUpdate {
        consume_enable: entry.consume_enable,
        consume_from_min_enable: entry.consume_from_min_enable,
        consume_broadcast_enable: entry.consume_broadcast_enable,
        retry_queue_nums: entry.retry_queue_nums,
        retry_max_times: entry.retry_max_times,
        broker_id: entry.broker_id.map(i64::from),
        which_broker_when_consume_slowly: entry.which_broker_when_consume_slowly.map(i64::from),
        notify_consumer_ids_changed: entry.notify_consumer_ids_changed_enable,
        consume_message_orderly: entry.consume_message_orderly,
        consume_timeout_minute: entry.consume_timeout_minute,
        retry_policy: policy.and_then(|policy| {
            plan.ok_or_add_error(
                &["groups", name, "groupRetryPolicy"],
                parse_retry_policy(&policy.to_string()).map_err(|failure| failure.describe()),
            )
        }),
        ..GroupUpdate::default()
    }
}
