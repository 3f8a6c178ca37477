//! Converts the settings of topics, groups and accounts to flat key-value maps, so that they can be compared.

use std::collections::{BTreeMap, BTreeSet};

use minimq_client::Error;
use minimq_protocol::body::{
    Attributes, PolicyInfo, SubscriptionGroupConfig, TopicConfig, UserInfo,
};
use minimq_protocol::json::Flavour;
use serde_json::{Value, json};

use super::quotas::usage_at;
use crate::connection::context::Context;

/// Settings and attributes, keyed by their names in a cluster file.
pub type Settings = BTreeMap<String, Value>;

pub fn settings_from_attributes(attributes: Option<&Attributes>) -> Settings {
    let all = attributes.into_iter().flatten();
    all.map(|(key, text)| {
        (
            key.clone(),
            text.parse::<i64>()
                .map_or_else(|_| json!(text), Value::from),
        )
    })
    .collect()
}

pub fn of_topic(topic: &TopicConfig) -> Settings {
    let mut settings = settings_from_attributes(topic.attributes.as_ref());
    for (key, value) in [
        ("readQueueNums", topic.read_queue_nums),
        ("writeQueueNums", topic.write_queue_nums),
        ("perm", topic.perm),
        ("topicSysFlag", topic.topic_sys_flag),
    ] {
        settings.insert(key.to_owned(), value.into());
    }
    settings
}

/// A group's settings, normalised so that a missing value and its default compare equal. RocketMQ's tools send default
/// values explicitly, while this tool omits them.
pub fn settings_of_group(group: &SubscriptionGroupConfig) -> Settings {
    let mut group = group.clone();
    let mut settings = settings_from_attributes(group.attributes.take().as_ref());
    group.consume_message_orderly.get_or_insert(false);
    group.consume_timeout_minute.get_or_insert(15);
    group.group_sys_flag.get_or_insert(0);
    group
        .subscription_data_set
        .take_if(|declared| declared.is_empty());
    // Drop a retry policy that is equivalent to the default.
    group.group_retry_policy.take_if(|policy| {
        policy.customized.is_none() && policy.kind.as_deref() != Some("EXPONENTIAL")
    });
    settings.extend(
        serde_json::from_slice::<Settings>(&group.to_json(Flavour::Standard)).unwrap_or_default(),
    );
    settings.remove("groupName");
    settings
}

pub fn user_settings(user: &UserInfo) -> Settings {
    Settings::from([
        ("userType".to_owned(), json!(user.user_type)),
        ("userStatus".to_owned(), json!(user.user_status)),
    ])
}

pub fn policy_type(policy: &PolicyInfo) -> &str {
    policy.policy_type.as_deref().unwrap_or("Custom")
}

pub fn differing_keys<'s>(left: &'s Settings, right: &'s Settings) -> BTreeSet<&'s String> {
    left.keys()
        .chain(right.keys())
        .filter(|key| left.get(*key) != right.get(*key))
        .collect()
}

pub fn value_text(value: Option<&Value>) -> String {
    match value {
        None => "none".to_owned(),
        Some(Value::String(text)) => text.clone(),
        Some(other) => other.to_string(),
    }
}

/// The quota limits at the broker `addr`, as attributes, by account name.
pub async fn account_quotas(
    cx: &Context,
    addr: &str,
) -> Result<BTreeMap<String, Attributes>, Error> {
    let quotas = usage_at(cx, addr).await?;
    let mut accounts = BTreeMap::<_, Attributes>::new();
    for usage in quotas.into_iter().filter(|usage| usage.kind == "account") {
        accounts
            .entry(usage.name)
            .or_default()
            .insert(usage.quota, usage.limit.to_string());
    }
    Ok(accounts)
}
