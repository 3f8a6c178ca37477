//! Finds settings that differ between the sets of a cluster.

use std::collections::{BTreeMap, BTreeSet};

use minimq_protocol::body::FullTopic;
use minimq_protocol::internal::dedup::WINDOW_ATTRIBUTE;

use super::replicas::differing_accounts;
use super::{Finding, Master, Severity, finding};
use crate::connection::context::{BrokerAddress, Context};
use crate::queries::brokers::config;
use crate::queries::settings::{self, Settings, account_quotas, differing_keys, value_text};
use crate::queries::topics::{TIME_KEYS, has_priorities};

/// Besides the times, the keys of a broker that decide what becomes of a message.
const MESSAGE_KEYS: [&str; 5] = [
    "maxMessageSize",
    "messageDelayLevel",
    "enablePropertyFilter",
    "transactionCheckMax",
    "transactionTimeOut",
];

/// A kind of finding.
struct Drift {
    kind: &'static str,
    noun: &'static str,
    reason: &'static str,
    remedy: &'static str,
}

const TOPICS: Drift = Drift {
    kind: "topic settings differ",
    noun: "topic",
    reason: "what becomes of a message depends on the set that gets it",
    remedy: "give all sets the right value with `mqadmin topic alter TOPIC --set KEY=VALUE`",
};
const GROUPS: Drift = Drift {
    kind: "group settings differ",
    noun: "group",
    reason: "how a message is delivered depends on the set that has it",
    remedy: "give all sets the right value with `mqadmin group alter GROUP --set KEY=VALUE`",
};
const QUOTAS: Drift = Drift {
    kind: "quotas differ",
    noun: "account",
    reason: "the account's limit depends on the set that it uses",
    remedy: "give all sets the right value with `mqadmin quota set user ACCOUNT QUOTA=N`",
};
const KEYS: Drift = Drift {
    kind: "broker keys differ",
    noun: "cluster",
    reason: TOPICS.reason,
    remedy: "give all sets the right value in their files, or with `mqadmin cluster alter --set KEY=VALUE`",
};

/// The settings of one set, by the name of their owner. `None` if it did not tell them, which has a finding of its own.
type Table = Option<BTreeMap<String, Settings>>;

pub(super) async fn examine(cx: &Context, masters: &[Master<'_>], found: &mut Vec<Finding>) {
    let clusters = masters.chunk_by(|a, b| a.place.cluster == b.place.cluster);
    for masters in clusters.filter(|masters| masters.len() > 1) {
        let sets = &Vec::from_iter(masters.iter().map(|master| master.place));
        TOPICS.compare(sets, &Vec::from_iter(masters.iter().map(topics)), found);
        GROUPS.compare(sets, &Vec::from_iter(masters.iter().map(groups)), found);
        QUOTAS.compare(sets, &quotas(cx, sets).await, found);
        KEYS.compare(
            sets,
            &cx.map_concurrently(sets, |set| keys(cx, set)).await,
            found,
        );
        accounts(cx, sets, found).await;
    }
}

impl Drift {
    fn compare(&self, sets: &[&BrokerAddress], tables: &[Table], found: &mut Vec<Finding>) {
        let mut first_seen = BTreeMap::new();
        for (set, table) in sets.iter().zip(tables) {
            for (name, own) in table.iter().flatten() {
                let (first, expected) = *first_seen.entry(name).or_insert((set, own));
                let describe = |key: &String| {
                    format!(
                        "{key} is {} and {}",
                        value_text(expected.get(key)),
                        value_text(own.get(key))
                    )
                };
                let differences =
                    Vec::from_iter(differing_keys(expected, own).into_iter().map(describe));
                if differences.is_empty() {
                    continue;
                }
                let what = format!(
                    "{} {name} at {} and {}: {}",
                    self.noun,
                    first.broker_name,
                    set.broker_name,
                    differences.join("; ")
                );
                found.push(Finding {
                    group: (self.kind == GROUPS.kind).then(|| name.clone()),
                    ..finding(Severity::Warning, self.kind, what, self.reason, self.remedy)
                });
            }
        }
    }
}

fn topics(master: &Master<'_>) -> Table {
    let settings = master.topics.values().map(shared_settings);
    Some(master.topics.keys().cloned().zip(settings).collect())
}

/// Queue counts and permission are how operators weight and drain sets. The window has a finding of its own.
fn shared_settings(topic: &FullTopic) -> Settings {
    let mut settings = settings::of_topic(topic);
    for key in ["readQueueNums", "writeQueueNums", "perm", WINDOW_ATTRIBUTE] {
        settings.remove(key);
    }
    if has_priorities(topic) {
        settings.insert("priorities".to_owned(), topic.write_queue_nums.into());
    }
    settings
}

fn groups(master: &Master<'_>) -> Table {
    let groups = master.groups.as_ref()?;
    let settings = groups.values().map(settings::of_group);
    Some(groups.keys().cloned().zip(settings).collect())
}

async fn quotas(cx: &Context, sets: &[&BrokerAddress]) -> Vec<Table> {
    let answers = cx
        .map_concurrently(sets, |set| account_quotas(cx, &set.addr))
        .await;
    let accounts = BTreeSet::from_iter(answers.iter().flatten().flat_map(BTreeMap::keys));
    let tables = answers.iter().map(|answer| {
        let quotas = answer.as_ref().ok()?;
        Some(
            accounts
                .iter()
                .map(|&name| (name.clone(), settings::of_attributes(quotas.get(name))))
                .collect(),
        )
    });
    tables.collect()
}

async fn keys(cx: &Context, set: &BrokerAddress) -> Table {
    let mut keys = config(cx, &set.addr).await.ok()?;
    keys.retain(|key, _| TIME_KEYS.contains(&key.as_str()) || MESSAGE_KEYS.contains(&key.as_str()));
    Some([(set.cluster.clone(), settings::of_attributes(Some(&keys)))].into())
}

async fn accounts(cx: &Context, sets: &[&BrokerAddress], found: &mut Vec<Finding>) {
    for (first, set) in differing_accounts(cx, sets).await {
        found.push(finding(
            Severity::Warning,
            "users differ",
            format!("{} and {} differ in users, passwords, policies or the accounts of aclFile", first.broker_name, set.broker_name),
            "one set refuses a client that the other admits",
            "compare `mqadmin user list` and `listAcl`. Repeat a deletion that a set has missed; `copyUser` and `copyAcl` fill a new set",
        ));
    }
}
