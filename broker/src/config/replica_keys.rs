//! Declares and validates the replication settings of RocketMQ 5.x.
//!
//! These keys change no behaviour, because only `brokerRole` and `minInSyncReplicas` control replication. So a key is
//! accepted only if those two already give the guarantee that it asks for.

use std::net::SocketAddr;

use super::{BrokerConfig, BrokerRole};

minimq_common::config! {
    /// Keys of RocketMQ 5.x for replication.
    pub struct ReplicaKeys {
        /// Requires that a send waits for all in-sync brokers. A `SYNC_MASTER` always waits for them. An `ASYNC_MASTER`
        /// refuses to start if this is on.
        all_ack: bool = false, "allAckInSyncStateSet";
        /// Requires that queue locks are replicated before they are granted. A `SYNC_MASTER` always works that way. An
        /// `ASYNC_MASTER` refuses to start if this is on.
        strict_locks: bool = false, "lockInStrictMode";
        /// How many brokers must have a message. A value above 1 needs `brokerRole=SYNC_MASTER`, and
        /// `minInSyncReplicas` must be at least as high.
        in_sync_replicas: usize = 1, "inSyncReplicas";
        /// Lets `minInSyncReplicas` be lower than `inSyncReplicas`.
        may_shrink: bool = false, "enableAutoInSyncReplicas";
        /// After a power cut, a master gets its log back from its slaves. Needs `brokerRole=SYNC_MASTER` and
        /// `minInSyncReplicas=2`.
        restores: bool = false, "syncMasterFlushOffsetWhenStartup";
    }
}

impl BrokerConfig {
    /// Refuses a key that asks for more replicas than this broker would wait for. Also validates `masterAddress`, the
    /// address of a load balancer that always leads to the elected master.
    pub(crate) fn check_replica_keys(&self) -> Result<(), String> {
        if let Some(address) = &self.store.master_address {
            if !self.store.enable_controller_mode {
                return Err(
                    "masterAddress needs an elected master: set enableControllerMode=true"
                        .to_owned(),
                );
            }
            if !minimq_common::names::parse_list(address).is_ok_and(|list| list.len() == 1)
                || address.contains([';', ','])
            {
                return Err(format!("masterAddress is {address:?}: give one HOST:PORT"));
            }
            if address
                .trim()
                .parse::<SocketAddr>()
                .is_ok_and(|address| address.ip().is_unspecified())
            {
                return Err(format!(
                    "masterAddress is {address:?}: give the address at which clients reach the balancer"
                ));
            }
        }
        let keys = &self.replicas;
        let role = self.store.broker_role;
        let required_in_sync = if keys.may_shrink {
            1
        } else {
            keys.in_sync_replicas
        };
        // Each key that is set needs a `SYNC_MASTER` whose `minInSyncReplicas` is at least `min_replicas`.
        for (key, is_set, min_replicas) in [
            ("allAckInSyncStateSet", keys.all_ack, 1),
            ("lockInStrictMode", keys.strict_locks, 1),
            (
                "inSyncReplicas",
                keys.in_sync_replicas > 1,
                required_in_sync,
            ),
            ("syncMasterFlushOffsetWhenStartup", keys.restores, 2),
        ] {
            if is_set && role == BrokerRole::AsyncMaster {
                return Err(format!(
                    "{key} asks for copies, but an ASYNC_MASTER waits for none: set brokerRole=SYNC_MASTER"
                ));
            }
            if is_set
                && role == BrokerRole::SyncMaster
                && self.store.min_in_sync_replicas < min_replicas
            {
                return Err(format!(
                    "{key} asks for {min_replicas} copies: set minInSyncReplicas={min_replicas}"
                ));
            }
        }
        Ok(())
    }
}
