//! Plans the `topics` section, with the risks and the order configuration of each topic.

use std::slice;

use minimq_protocol::body::{Attributes, TopicConfig};
use minimq_protocol::name;
use minimq_protocol::settings::attributes::Owner;
use minimq_protocol::settings::limits::check_topic;

use super::format::Topic;
use super::plan::{Plan, Request};
use super::state::{ClusterState, SetState};
use crate::connection::context::Context;
use crate::failure::Failure;
use crate::operations::catalog::topics::PlannedConfigs;
use crate::operations::order_config::{OtherSets, WriteQueues, with_queues};
use crate::operations::risks::{Reaction, Risk};
use crate::operations::topic_plan::TopicPlan;
use crate::operations::topics::{TopicUpdate, new_topic, prefixed_changes};
use crate::queries::placements::has_placements;
use crate::queries::settings::{Settings, of_topic};
use crate::queries::topics::{is_broker_topic, reserve_hours};

pub(super) async fn plan(
    cx: &Context,
    plan: &mut Plan,
    state: &ClusterState,
    name: &str,
    entry: &Topic,
) -> Result<(), Failure> {
    let sets = &state.sets;
    validate_entry(plan, sets, name, entry);
    let attributes = plan.checked_attributes(
        &["topics", name, "attributes"],
        Owner::Topic,
        &entry.attributes,
    );
    let existing_config = sets.iter().find_map(|set| set.topics.get(name));
    let mut planned_configs = PlannedConfigs::new();
    let mut has_new_queue_count = false;
    let mut write_queues = WriteQueues::new();
    let catalog = state.catalog.as_ref().filter(|_| has_placements(name));
    // With a catalog, `TopicPlan::risks` identifies a set by its name. Without one, it uses the master's address.
    let id_of = |set: &SetState| match catalog {
        Some(_) => set.master.broker_name.clone(),
        None => set.master.addr.clone(),
    };
    let mut chosen = chosen_sets(plan, state, name, entry);
    // A file that names no sets normally means all of them. But if the catalog has the topic on only some sets, the
    // topic stays on those sets. Adding sets could undo an operator's resize, or map message keys to other queues.
    if entry.sets.is_none()
        && existing_config.is_some()
        && chosen.iter().any(|set| !set.topics.contains_key(name))
        && let Some(catalog) = catalog
        && cx
            .admin
            .topic_entry(&catalog.proposer, name)
            .await?
            .is_some()
    {
        chosen.retain(|set| set.topics.contains_key(name));
        cx.reach.warn("topics stay at their sets: to give one another set, name its `sets`, or use `mqadmin topic \
                       resize`".to_owned());
    }
    for set in chosen {
        let before = set.topics.get(name);
        // A set that lacks the topic starts from another set's configuration.
        let starting_config = before
            .or(existing_config)
            .cloned()
            .unwrap_or_else(|| new_topic(name));
        let mut after = apply_entry(entry, &attributes, starting_config);
        check_retention(plan, set, name, &after);
        // If the topic is leaving this set, do not give it write queues here again, unless the file names the set and
        // the set is active.
        let is_explicitly_requested = entry.sets.is_some() && state.is_active(set);
        if let Some(before) =
            before.filter(|_| !is_explicitly_requested && state.is_topic_leaving(set, name))
        {
            after.read_queue_nums = before.read_queue_nums;
            after.write_queue_nums = 0;
        }
        has_new_queue_count |=
            before.map(|topic| topic.write_queue_nums) != Some(after.write_queue_nums);
        planned_configs.insert(id_of(set), after.clone());
        // Skip inactive sets, and sets that the topic is still leaving: the order configuration keeps their counts.
        if (after.write_queue_nums > 0 || !state.is_topic_leaving(set, name))
            && state.is_active(set)
        {
            write_queues.insert(&*set.master.broker_name, after.write_queue_nums);
        }
        add_topic_change(plan, set, name, entry, after);
    }
    let current_configs = sets
        .iter()
        .filter_map(|set| Some((id_of(set), set.topics.get(name)?.clone())));
    let topic_plan = TopicPlan {
        name,
        catalog,
        before: &current_configs.collect(),
        after: &planned_configs,
        retention_hours: attributes
            .get("reserve.time")
            .and_then(|hours| hours.parse().ok()),
    };
    for risk in topic_plan.risks(cx).await {
        let path = path_of(name, entry, risk.setting_path());
        // A new queue count could break a topic's order. `apply` avoids that by taking the steps of `topic resize`.
        if plan.add_risk(cx, &format!("topic {name}"), &path, &risk) == Reaction::Resize {
            plan.resizes
                .insert(name.to_owned(), planned_configs.clone());
        }
    }
    // Even if the file omits `order`, an existing topic's order configuration must follow its queue counts.
    if entry.order.is_some() || existing_config.is_some() && has_new_queue_count {
        plan_order(cx, plan, name, entry.order, write_queues).await?;
    }
    Ok(())
}

fn check_retention(plan: &mut Plan, set: &SetState, name: &str, after: &TopicConfig) {
    if let Some(max) = set
        .max_retention_hours
        .filter(|max| reserve_hours(after) > Some(*max))
    {
        plan.add_error(
            &["topics", name, "attributes", "reserve.time"],
            format!(
                "{} keeps messages for at most {max} hours: give it an archiveLocation, or raise fileReservedTime",
                set.master.broker_name
            ),
        );
    }
}

fn add_topic_change(
    plan: &mut Plan,
    set: &SetState,
    name: &str,
    entry: &Topic,
    mut after: TopicConfig,
) {
    let before = set.topics.get(name);
    let settings = of_topic(&after);
    // `settings` has all attributes, but the request needs only the changed ones, as `+key`.
    after.attributes = prefixed_changes(
        before.and_then(|topic| topic.attributes.as_ref()),
        after.attributes,
    );
    if let Err(error) = check_topic(&after) {
        plan.add_error(&path_of(name, entry, &[error.key()]), error);
    }
    plan.add_change(
        Some(set),
        format!("topic {name}"),
        before.map(of_topic),
        &settings,
        Request::Topic(after),
    );
}

fn chosen_sets<'s>(
    plan: &mut Plan,
    state: &'s ClusterState,
    name: &str,
    entry: &Topic,
) -> Vec<&'s SetState> {
    let path = ["topics", name, "sets"];
    // A topic with placements changes through the catalog, even while a set is down. Other topics need the set's
    // master.
    let takes_topic = |set: &&SetState| match has_placements(name) {
        true => state.is_active(set) || set.topics.contains_key(name),
        false => !set.is_down(),
    };
    let (chosen, left_out): (Vec<_>, Vec<_>) = plan
        .chosen_sets(&path, entry.sets.as_ref(), &state.sets)
        .into_iter()
        .partition(takes_topic);
    // Skipping a set is an error only if the file names it, or if no set remains.
    if let Some(set) = left_out
        .first()
        .filter(|_| entry.sets.is_some() || chosen.is_empty())
    {
        plan.add_error(
            &path,
            format!(
                "{} takes no new topics: `mqadmin cluster status` shows its state",
                set.master.broker_name
            ),
        );
    }
    chosen
}

fn validate_entry(plan: &mut Plan, sets: &[SetState], name: &str, entry: &Topic) {
    plan.ok_or_add_error(&["topics", name], name::check_topic(name));
    if sets
        .iter()
        .any(|set| is_broker_topic(name, slice::from_ref(&set.master)))
    {
        plan.add_error(
            &["topics", name],
            "brokers keep this topic for themselves: choose another name",
        );
    }

    if entry.queues == Some(0) {
        plan.add_error(
            &["topics", name, "queues"],
            "a topic needs at least 1 queue. To close it, set readQueueNums or writeQueueNums to 0",
        );
    }
    if entry.queues.is_some() && entry.read_queue_nums.or(entry.write_queue_nums).is_some() {
        plan.add_error(
            &["topics", name, "queues"],
            "give either queues, or readQueueNums and writeQueueNums",
        );
    }
}

fn apply_entry(entry: &Topic, attributes: &Attributes, topic: TopicConfig) -> TopicConfig {
    let update = TopicUpdate {
        read_queues: entry.read_queue_nums.or(entry.queues),
        write_queues: entry.write_queue_nums.or(entry.queues),
        perm: entry.perm,
        ..TopicUpdate::default()
    };
    let mut topic = update.applied_to(topic);
    topic.topic_sys_flag = entry.topic_sys_flag.unwrap_or(topic.topic_sys_flag);
    topic
        .attributes
        .get_or_insert_default()
        .extend(attributes.clone());
    topic
}

/// The YAML path of a topic's setting. In the file, `queues` may stand for both queue counts.
fn path_of<'p>(name: &'p str, entry: &Topic, keys: &[&'p str]) -> Vec<&'p str> {
    match keys {
        ["readQueueNums" | "writeQueueNums"] if entry.queues.is_some() => {
            vec!["topics", name, "queues"]
        }
        _ => [&["topics", name], keys].concat(),
    }
}

/// Plans the topic's order configuration to match `write_queues`. Sets that are not in `write_queues` keep their
/// counts. `requested_order` turns the configuration on or off; with `None`, it is updated only if it exists.
async fn plan_order(
    cx: &Context,
    plan: &mut Plan,
    name: &str,
    requested_order: Option<bool>,
    write_queues: WriteQueues<'_>,
) -> Result<(), Failure> {
    let before = cx.admin.order_config(name).await?;
    let value = requested_order.unwrap_or(before.is_some()).then(|| {
        with_queues(
            before.as_deref().unwrap_or_default(),
            write_queues,
            OtherSets::Keep,
        )
    });
    if value != before {
        // Fail before any broker is changed: name servers have their own accounts, and may refuse ours.
        cx.admin.check_name_server_access().await?;
    }
    if before.is_some() && value.is_none() {
        plan.add_risk(
            cx,
            &format!("topic {name}"),
            &["topics", name, "order"],
            &Risk::NoOrderConfig,
        );
    }
    let settings_of = |value: &Option<String>| {
        Settings::from_iter(
            value
                .clone()
                .map(|value| ("orderConf".to_owned(), value.into())),
        )
    };
    let no_set = None; // The name servers store the order configuration.
    plan.add_change(
        no_set,
        format!("topic {name}"),
        Some(settings_of(&before)),
        &settings_of(&value),
        Request::OrderConfig {
            topic: name.to_owned(),
            value,
        },
    );
    Ok(())
}
