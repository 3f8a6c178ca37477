//! `mqadmin export`: turns the current state of a cluster into a cluster file. Defaults are omitted. A setting on which
//! the broker sets disagree is omitted with a warning, since nothing says which value is right.

use std::collections::{BTreeMap, BTreeSet};
use std::slice;

use base64::prelude::{BASE64_STANDARD, Engine};
use minimq_common::acl::is_retry_or_dlq_topic;
use minimq_protocol::body::{AclInfo, FilterAttachment, SubscriptionGroupConfig};
use minimq_protocol::name;
use serde_json::{Value, json};

use super::state::SetState;
use crate::connection::context::Context;
use crate::failure::Failure;
use crate::operations::order_config::{OtherSets, with_queues};
use crate::operations::topics::new_topic;
use crate::queries::settings::{
    Settings, differing_keys, of_topic, policy_type, settings_from_attributes, settings_of_group,
    user_settings,
};
use crate::queries::topics::{is_broker_topic, reserve_hours};

type Section = BTreeMap<String, Value>;

pub(super) async fn document(cx: &Context, sets: &[SetState]) -> Result<Value, Failure> {
    let mut groups = groups_section(cx, sets);
    let filters = filters_section(cx, sets, &mut groups).await?;
    Ok(json!({
        "topics": topics_section(cx, sets).await?,
        "groups": groups,
        "filters": filters,
        "users": users_section(cx, sets),
        "quotas": quotas_section(cx, sets),
    }))
}

fn names_in_any_set<'s, T: 's>(
    sets: &'s [SetState],
    table: fn(&SetState) -> &BTreeMap<String, T>,
) -> BTreeSet<&'s String> {
    sets.iter().flat_map(|set| table(set).keys()).collect()
}

/// `copies` has one item from each set. Warns about each setting that differs between them.
fn common_settings(
    cx: &Context,
    subject: &str,
    mut copies: impl Iterator<Item = Settings>,
) -> Settings {
    let first = copies.next().unwrap_or_default();
    let mut common = first.clone();
    for copy in copies {
        for key in differing_keys(&first, &copy) {
            cx.reach.warn(format!(
                "{key} of {subject} differs between sets, and is left out"
            ));
            common.remove(key);
        }
    }
    common
}

/// Builds the entry of a topic or group from its non-default settings. If some set lacks the topic or group, the entry
/// lists the sets that have it.
fn entry(
    settings: Settings,
    defaults: &Settings,
    sets: &[SetState],
    exists_at: impl Fn(&SetState) -> bool,
) -> Value {
    let mut entry = json!({});
    for (key, value) in settings {
        // Only the names of attributes have dots.
        if key.contains('.') {
            entry["attributes"][key] = value;
        } else if defaults.get(&key) != Some(&value) {
            entry[key] = value;
        }
    }
    if !sets.iter().all(&exists_at) {
        entry["sets"] = sets
            .iter()
            .filter(|set| exists_at(set))
            .map(|set| &*set.master.broker_name)
            .collect();
    }
    entry
}

async fn topics_section(cx: &Context, sets: &[SetState]) -> Result<Section, Failure> {
    let copies_of = |name| {
        sets.iter()
            .filter_map(move |set| Some((&*set.master.broker_name, set.topics.get(name)?)))
    };
    let mut names = Vec::from_iter(names_in_any_set(sets, |set| &set.topics));
    // Omit the topics that brokers create for themselves. Retry and dead-letter topics are exported only if they have
    // their own retention time.
    names.retain(|name| {
        !sets
            .iter()
            .any(|set| is_broker_topic(name, slice::from_ref(&set.master)))
    });
    names.retain(|&name| {
        !is_retry_or_dlq_topic(name)
            || copies_of(name).any(|(_, topic)| reserve_hours(topic).is_some())
    });
    let orders = cx
        .map_concurrently(&names, |name| cx.admin.order_config(name))
        .await;
    let mut section = Section::new();
    for (&name, order) in names.iter().zip(orders) {
        let mut settings = common_settings(
            cx,
            &format!("topic {name}"),
            copies_of(name).map(|(_, topic)| of_topic(topic)),
        );
        if settings.get("readQueueNums") == settings.get("writeQueueNums")
            && settings.get("readQueueNums") != Some(&0.into())
            && let Some(queues) = settings.remove("readQueueNums")
        {
            settings.remove("writeQueueNums");
            settings.insert("queues".to_owned(), queues);
        }
        // The file cannot hold an order configuration. It can only say `order: true`, and `apply` then builds the
        // configuration from the write queues. So export the flag only if that would reproduce the current
        // configuration.
        if let Some(order) = order? {
            if order
                == with_queues(
                    &order,
                    copies_of(name)
                        .map(|(set, topic)| (set, topic.write_queue_nums))
                        .collect(),
                    OtherSets::Keep,
                )
            {
                settings.insert("order".to_owned(), true.into());
            } else {
                cx.reach.warn(format!(
                    "the order configuration of topic {name} does not match its queues, and is left out"
                ));
            }
        }
        let defaults = of_topic(&new_topic(name));
        section.insert(
            name.clone(),
            entry(settings, &defaults, sets, |set| {
                set.topics.contains_key(name)
            }),
        );
    }
    Ok(section)
}

fn groups_section(cx: &Context, sets: &[SetState]) -> Section {
    let mut section = Section::new();
    for name in names_in_any_set(sets, |set| &set.groups) {
        if name::is_system_group(name) || name::BUILT_IN_GROUPS.contains(&name.as_str()) {
            continue;
        }
        let mut settings = common_settings(
            cx,
            &format!("group {name}"),
            sets.iter()
                .filter_map(|set| set.groups.get(name))
                .map(settings_of_group),
        );
        let defaults = settings_of_group(&SubscriptionGroupConfig::new(name));
        for key in ["groupSysFlag", "subscriptionDataSet"] {
            if settings.remove(key).as_ref() != defaults.get(key) {
                cx.reach.warn(format!(
                    "{key} of group {name} has no key in the file, and is left out"
                ));
            }
        }
        section.insert(
            name.clone(),
            entry(settings, &defaults, sets, |set| {
                set.groups.contains_key(name)
            }),
        );
    }
    section
}

/// Returns the newest version of each filter. Also adds each group's attachments to its entry in `groups`.
async fn filters_section(
    cx: &Context,
    sets: &[SetState],
    groups: &mut Section,
) -> Result<Section, Failure> {
    let fetch_module = async |name: &str, version| {
        let (_, module) = cx.admin.filter_module(name, version).await?;
        Ok::<_, Failure>(json!({ "base64": BASE64_STANDARD.encode(module) }))
    };
    let mut versions = Vec::from_iter(sets.iter().flat_map(|set| &set.filters.versions));
    // The map keeps the last version of each name, so sort the newest to the end.
    versions.sort_by_key(|version| version.version);
    let newest = BTreeMap::from_iter(versions.into_iter().map(|version| (&version.name, version)));
    let mut section = Section::new();
    for (&name, version) in &newest {
        section.insert(name.clone(), fetch_module(name, version.version).await?);
    }
    for attached in sets.iter().flat_map(|set| &set.filters.attached) {
        let attachment = &attached.attachment;
        let is_same = |other: &FilterAttachment| {
            other.hash == attachment.hash
                && other.parameters == attachment.parameters
                && other.on_error == attachment.on_error
        };
        if !sets
            .iter()
            .filter_map(|set| set.attachment(&attachment.group, &attachment.topic))
            .all(is_same)
        {
            cx.reach.warn(format!(
                "the filter of {} for {} differs between sets, and is left out",
                attachment.group, attachment.topic
            ));
            continue;
        }
        let mut entry = match attachment.expression() {
            Some(expression) => json!({ "where": expression }),
            None => json!({ "filter": attachment.name, "parameters": attachment.parameters }),
        };
        entry["onError"] = json!(attachment.on_error);
        // If a group does not use the newest module, its own module is written under `pinned`.
        if attachment.expression().is_none()
            && newest
                .get(&attachment.name)
                .is_none_or(|newest| newest.hash != attachment.hash)
        {
            entry["pinned"] = fetch_module(&attachment.name, attachment.version).await?;
        }
        groups.entry(attachment.group.clone()).or_default()["filters"][&attachment.topic] = entry;
    }
    Ok(section)
}

fn users_section(cx: &Context, sets: &[SetState]) -> Section {
    let mut section = Section::new();
    let mut variables = BTreeSet::new();
    for name in names_in_any_set(sets, |set| &set.access.users) {
        if !sets.iter().all(|set| set.access.users.contains_key(name)) {
            cx.reach.warn(format!(
                "not every set has user {name}: if it was deleted, remove it from the file"
            ));
        }
        let copies = sets.iter().filter_map(|set| {
            let mut settings = user_settings(set.access.users.get(name)?);
            settings.extend(
                set.access
                    .acls
                    .get(&format!("User:{name}"))
                    .map(|acl| ("policies".to_owned(), policies(acl))),
            );
            Some(settings)
        });
        let mut entry = json!(common_settings(cx, &format!("user {name}"), copies));
        // Passwords are not exported. The file names an environment variable instead, which must be unique per user.
        let mut variable = format!(
            "PASSWORD_{}",
            name.to_ascii_uppercase()
                .replace(|c: char| !c.is_ascii_alphanumeric(), "_")
        );
        while !variables.insert(variable.clone()) {
            variable.push('_');
        }
        entry["passwordVariable"] = variable.into();
        section.insert(name.clone(), entry);
    }
    section
}

fn policies(acl: &AclInfo) -> Value {
    let mut entries = Vec::new();
    for policy in &acl.policies {
        for info in &policy.entries {
            let mut entry = json!({ "resource": info.resource, "actions": info.actions, "decision": info.decision });
            if !info.source_ips.is_empty() {
                entry["sourceIps"] = json!(info.source_ips);
            }
            if policy_type(policy) != "Custom" {
                entry["policyType"] = policy_type(policy).into();
            }
            entries.push(entry);
        }
    }
    entries.into()
}

fn quotas_section(cx: &Context, sets: &[SetState]) -> Section {
    let entries = names_in_any_set(sets, |set| &set.access.quotas)
        .into_iter()
        .map(|name| {
            let copies = sets
                .iter()
                .filter_map(|set| set.access.quotas.get(name))
                .map(|quotas| settings_from_attributes(Some(quotas)));
            (
                name.clone(),
                json!(common_settings(cx, &format!("account {name}"), copies)),
            )
        });
    entries.collect()
}
