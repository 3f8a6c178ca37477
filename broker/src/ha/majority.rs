//! The default of `minInSyncReplicas` in an elected set: a majority of the members that the name servers know.

use minimq_common::config::Config;

use crate::config::{BrokerConfig, BrokerRole};

const KEY: &str = "minInSyncReplicas";

/// The first broker of a new set cannot know how many will follow it, so it does not take itself for a majority.
const SMALLEST_MAJORITY: usize = 2;

/// Applies the default at the start. `config` must still have the configured `brokerRole`.
pub(super) fn require_by_default(config: &Config<BrokerConfig>) {
    let keys = &config.to_arc().store;
    // With elections, a broker is an `ASYNC_MASTER` only if the operator has given up waiting for copies.
    let waits_for_copies = keys.broker_role != BrokerRole::AsyncMaster;
    if keys.enable_controller_mode && waits_for_copies && !config.is_given(KEY) {
        config.override_with(|keys| keys.store.min_in_sync_replicas = SMALLEST_MAJORITY);
    }
}

/// Adapts the default to the size of the set. Returns whether it has changed.
pub(super) fn follow(config: &Config<BrokerConfig>, member_count: usize) -> bool {
    let majority = (member_count / 2 + 1).max(SMALLEST_MAJORITY);
    let current = config.get().store.min_in_sync_replicas;
    let is_default_majority = current >= SMALLEST_MAJORITY && !config.is_given(KEY);
    let changes = is_default_majority && current != majority;
    if changes {
        config.override_with(|keys| keys.store.min_in_sync_replicas = majority);
    }
    changes
}
