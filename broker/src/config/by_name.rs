//! Reads and sets configuration keys by name, and decides which keys a request or the catalog may change.

use minimq_common::config::{Reading, Section, UpdateError, find_key};

use super::BrokerConfig;

/// No request may change these keys, even if `configBlackList` does not contain them.
const BLACK_LIST: [&str; 3] = ["brokerConfigPath", "rocketmqHome", "configBlackList"];
/// Keys that can change at run time but are specific to one machine or broker set. The catalog cannot set them, since
/// brokers that join later must not inherit them.
const LOCAL_KEYS: [&str; 6] = [
    "remotingAccessAddr",
    "brokerIP1",
    "listenPort",
    "brokerPermission",
    "skipDamagedRecords",
    "minInSyncReplicas",
];

pub(crate) fn is_local_key(name: &str) -> bool {
    LOCAL_KEYS.contains(&name)
}

/// Checks that the catalog may set this key for all brokers. Returns the key's canonical name, since `name` may be an
/// alias.
///
/// # Errors
/// The key is unknown, has no effect, cannot change at run time, or is one of `LOCAL_KEYS`.
pub(crate) fn cluster_key(name: &str) -> Result<&'static str, String> {
    let key = find_key::<BrokerConfig>(name)
        .ok_or_else(|| UpdateError::Unknown(name.to_owned()).to_string())?;
    if let Some(reason) = key.ignored {
        return Err(format!("{name} has no effect here: {reason}"));
    }
    if !key.mutable {
        return Err(format!(
            "{name} cannot be changed at run time: give it to each broker at its start"
        ));
    }
    if is_local_key(key.name) {
        return Err(format!(
            "{name} belongs to one machine or its set, and not to the cluster: use `mqadmin broker alter HOST:PORT \
             --set {name}=…`"
        ));
    }
    Ok(key.name)
}

impl BrokerConfig {
    pub(crate) fn is_black_listed(&self, key: &str) -> bool {
        let mut black_list = BLACK_LIST
            .into_iter()
            .chain(self.broker.config_black_list.split(';'));
        black_list.any(|listed| listed.trim() == key)
    }

    /// Checks that this broker would accept `key=value` from the catalog.
    pub(crate) fn check_cluster_key(&self, key: &str, value: &str) -> Result<(), String> {
        let key = cluster_key(key)?;
        if self.is_black_listed(key) {
            return Err(format!("{key} is in this broker's configBlackList"));
        }
        match self.clone().set(key, value, Reading::RunTime) {
            Ok(_) => Ok(()),
            Err(expected) => Err(format!("{key}={value} is wrong: expected {expected}")),
        }
    }

    /// A copy of this configuration with one key changed. `None` if the value is invalid.
    pub(crate) fn with_value(&self, key: &str, value: &str) -> Option<Self> {
        let mut changed = self.clone();
        changed.set(key, value, Reading::Start).ok()?;
        Some(changed)
    }

    /// Whether `key` is set to `value`. Compares after parsing, so that different spellings of one value are equal.
    pub(crate) fn has_value(&self, key: &str, value: &str) -> bool {
        self.with_value(key, value)
            .is_some_and(|changed| changed.value_of(key) == self.value_of(key))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use minimq_protocol::catalog::broker_keys::CLUSTER_KEYS;

    use super::*;

    #[test]
    fn the_protocol_lists_the_keys_that_the_catalog_may_hold() {
        let mut declared = BTreeSet::new();
        BrokerConfig::keys(&mut |key| {
            if cluster_key(key.name).is_ok() {
                assert!(
                    key.aliases.is_empty(),
                    "{} has an alias: make `mqadmin cluster alter` wait for the catalog's entry under the key's own \
                     name",
                    key.name
                );
                declared.insert(key.name);
            }
        });
        let listed = BTreeSet::from_iter(CLUSTER_KEYS.iter().copied());
        assert!(
            listed == declared,
            "in CLUSTER_KEYS of protocol/src/catalog/broker_keys.rs, add {:?} and remove {:?}",
            &declared - &listed,
            &listed - &declared
        );
    }
}
