//! Finds topic, group, quota, broker and user settings that differ between the broker sets of a cluster.

use std::collections::{BTreeMap, BTreeSet};

use minimq_protocol::body::TopicConfig;
use minimq_protocol::catalog::broker_keys::CLUSTER_KEYS;
use minimq_protocol::message::dedup::WINDOW_ATTRIBUTE;
use serde_json::Value;

use super::replicas::differing_accounts;
use super::{Finding, Master, Severity, finding};
use crate::connection::context::{BrokerAddress, Context};
use crate::output::text;
use crate::queries::brokers::config;
use crate::queries::settings::{self, Settings, account_quotas, differing_keys, value_text};
use crate::queries::topics::{RETENTION_KEYS, has_priorities};

/// The broker configuration keys, other than retention, that decide how a message is handled.
const MESSAGE_KEYS: [&str; 5] = [
    "maxMessageSize",
    "messageDelayLevel",
    "enablePropertyFilter",
    "transactionCheckMax",
    "transactionTimeOut",
];

/// The texts of the finding for one category of settings.
struct DriftCategory {
    kind: &'static str,
    noun: &'static str,
    reason: &'static str,
    /// Builds the start of the `mqadmin` command that changes the named item. `KEY=VALUE` is appended to it.
    command: fn(&str) -> String,
}

const TOPICS: DriftCategory = DriftCategory {
    kind: "topic settings differ",
    noun: "topic",
    reason: "what becomes of a message depends on the set that gets it",
    command: |topic| format!("topic alter {topic} --set"),
};
const GROUPS: DriftCategory = DriftCategory {
    kind: "group settings differ",
    noun: "group",
    reason: "how a message is delivered depends on the set that has it",
    command: |group| format!("group alter {group} --set"),
};
const QUOTAS: DriftCategory = DriftCategory {
    kind: "quotas differ",
    noun: "account",
    reason: "the account's limit depends on the set that it uses",
    command: |account| format!("quota set user {account}"),
};
const BROKER_CONFIG: DriftCategory = DriftCategory {
    kind: "broker keys differ",
    noun: "cluster",
    reason: TOPICS.reason,
    command: |cluster| format!("cluster alter -c {cluster} --set"),
};

/// The settings at one set, by the name of the topic, group, account or cluster. `None` if they could not be read.
/// Another check reports that failure.
type SettingsTable = Option<BTreeMap<String, Settings>>;

pub(super) async fn examine(cx: &Context, masters: &[Master<'_>], findings: &mut Vec<Finding>) {
    let clusters = masters.chunk_by(|a, b| a.address.cluster == b.address.cluster);
    for masters in clusters.filter(|masters| masters.len() > 1) {
        let sets = &Vec::from_iter(masters.iter().map(|master| master.address));
        TOPICS.report_differences(
            sets,
            &Vec::from_iter(masters.iter().map(topic_settings)),
            findings,
        );
        GROUPS.report_differences(
            sets,
            &Vec::from_iter(masters.iter().map(group_settings)),
            findings,
        );
        QUOTAS.report_differences(sets, &read_quota_settings(cx, sets).await, findings);
        BROKER_CONFIG.report_differences(
            sets,
            &cx.map_concurrently(sets, |set| read_broker_settings(cx, set))
                .await,
            findings,
        );
        report_differing_accounts(cx, sets, findings).await;
    }
}

impl DriftCategory {
    /// The advice for a key whose values differ. If both values are numbers, it suggests the larger, because a smaller
    /// time or limit could lose messages.
    fn remedy(&self, name: &str, key: &str, values: [Option<&Value>; 2]) -> String {
        if self.kind == BROKER_CONFIG.kind && !CLUSTER_KEYS.contains(&key) {
            return format!(
                "{key} cannot be changed at run time: start the brokers of all sets with the same value"
            );
        }
        let texts = values
            .into_iter()
            .flatten()
            .map(|value| value_text(Some(value)));
        let value = texts
            .max_by_key(|text| text.parse::<i64>().ok())
            .unwrap_or_default();
        let setting = text::quoted(&format!("{key}={value}"));
        format!(
            "give all sets the right value, as with `mqadmin {} {setting}`",
            (self.command)(&text::quoted(name))
        )
    }

    /// Adds a finding for each item whose settings differ between sets. Each set is compared with the first set that
    /// has the item, and a set that lacks the item is not reported. `tables[i]` belongs to `sets[i]`.
    fn report_differences(
        &self,
        sets: &[&BrokerAddress],
        tables: &[SettingsTable],
        findings: &mut Vec<Finding>,
    ) {
        let mut first_seen = BTreeMap::new();
        for (set, table) in sets.iter().zip(tables) {
            for (name, actual) in table.iter().flatten() {
                let (first_set, expected) = *first_seen.entry(name).or_insert((set, actual));
                let describe = |key: &String| {
                    format!(
                        "{key} is {} and {}",
                        value_text(expected.get(key)),
                        value_text(actual.get(key))
                    )
                };
                let keys = Vec::from_iter(differing_keys(expected, actual));
                let Some(&first_key) = keys.first() else {
                    continue;
                };
                let differences = Vec::from_iter(keys.iter().copied().map(describe));
                let subject = format!(
                    "{} {name} at {} and {}: {}",
                    self.noun,
                    first_set.broker_name,
                    set.broker_name,
                    differences.join("; ")
                );
                findings.push(Finding {
                    group: (self.kind == GROUPS.kind).then(|| name.clone()),
                    ..finding(
                        Severity::Warning,
                        self.kind,
                        subject,
                        self.reason,
                        self.remedy(
                            name,
                            first_key,
                            [expected.get(first_key), actual.get(first_key)],
                        ),
                    )
                });
            }
        }
    }
}

fn topic_settings(master: &Master<'_>) -> SettingsTable {
    let settings = master.topics.values().map(shared_settings);
    Some(master.topics.keys().cloned().zip(settings).collect())
}

/// The topic settings that should be equal at all sets. Queue counts and permission may differ, because operators use
/// them to weight and drain sets. Another check compares the deduplication window.
fn shared_settings(topic: &TopicConfig) -> Settings {
    let mut settings = settings::of_topic(topic);
    for key in ["readQueueNums", "writeQueueNums", "perm", WINDOW_ATTRIBUTE] {
        settings.remove(key);
    }
    // A priority topic has one queue per priority, so its queue count must be the same at all sets.
    if has_priorities(topic) {
        settings.insert("priorities".to_owned(), topic.write_queue_nums.into());
    }
    settings
}

fn group_settings(master: &Master<'_>) -> SettingsTable {
    let groups = master.groups.as_ref()?;
    let settings = groups.values().map(settings::settings_of_group);
    Some(groups.keys().cloned().zip(settings).collect())
}

/// Each set's account quotas. Every table lists all accounts, so that a missing quota shows as a difference.
async fn read_quota_settings(cx: &Context, sets: &[&BrokerAddress]) -> Vec<SettingsTable> {
    let answers = cx
        .map_concurrently(sets, |set| account_quotas(cx, &set.addr))
        .await;
    let accounts = BTreeSet::from_iter(answers.iter().flatten().flat_map(BTreeMap::keys));
    let tables = answers.iter().map(|answer| {
        let quotas = answer.as_ref().ok()?;
        Some(
            accounts
                .iter()
                .map(|&name| {
                    (
                        name.clone(),
                        settings::settings_from_attributes(quotas.get(name)),
                    )
                })
                .collect(),
        )
    });
    tables.collect()
}

async fn read_broker_settings(cx: &Context, set: &BrokerAddress) -> SettingsTable {
    let mut keys = config(cx, &set.addr).await.ok()?;
    keys.retain(|key, _| {
        RETENTION_KEYS.contains(&key.as_str()) || MESSAGE_KEYS.contains(&key.as_str())
    });
    Some(
        [(
            set.cluster.clone(),
            settings::settings_from_attributes(Some(&keys)),
        )]
        .into(),
    )
}

async fn report_differing_accounts(
    cx: &Context,
    sets: &[&BrokerAddress],
    findings: &mut Vec<Finding>,
) {
    for (first, set) in differing_accounts(cx, sets).await {
        findings.push(finding(
            Severity::Warning,
            "users differ",
            format!(
                "{} and {} differ in users, passwords, policies or the accounts of aclFile",
                first.broker_name,
                set.broker_name
            ),
            "one set refuses a client that the other admits",
            "compare `mqadmin user list` and `listAcl`. Repeat a deletion that a set has missed; `copyUser` and \
             `copyAcl` fill a new set",
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remedy_names_cluster_alter_only_for_a_key_that_it_takes() {
        // `maxMessageSize` is in `CLUSTER_KEYS`, and `messageDelayLevel` is not.
        let values = [Value::from(1), Value::from(2)];
        let remedy = |key| BROKER_CONFIG.remedy("c", key, values.each_ref().map(Some));
        assert!(remedy("maxMessageSize").contains("cluster alter -c c --set maxMessageSize=2"));
        assert!(!remedy("messageDelayLevel").contains("cluster alter"));
    }
}
