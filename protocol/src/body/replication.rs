//! Replication state: the answers to GET_BROKER_HA_STATUS (`HARuntimeInfo` of RocketMQ 5.x) and to
//! CONTROLLER_GET_SYNC_STATE_DATA (`BrokerReplicasInfo`).

use std::collections::BTreeMap;

use super::body;

body! {
    /// A slave that is connected to its master.
    #[derive(Eq)]
    pub struct HaConnectionRuntimeInfo: Standard {
        /// The remote address of the slave's connection.
        addr: String = "addr";
        /// How many bytes the slave is behind.
        diff: i64 = "diff";
        /// Whether the slave is in sync, so that sends wait for it.
        in_sync: bool = "inSync";
        /// The log offset that the slave has acknowledged.
        slave_ack_offset: i64 = "slaveAckOffset";
        /// The log offset from which the master sends next.
        transfer_from_where: i64 = "transferFromWhere";
        /// Bytes sent in the last second.
        transferred_byte_in_second: i64 = "transferredByteInSecond";
    }
}

body! {
    /// The state that a slave reports about itself.
    #[derive(Eq)]
    pub struct HaClientRuntimeInfo: Standard {
        /// When the slave last received data from its master, ms; 0 if never.
        last_read_timestamp: i64 = "lastReadTimestamp";
        /// When it last reported its offset to its master, ms; 0 if never.
        last_write_timestamp: i64 = "lastWriteTimestamp";
        /// The address from which the slave replicates the commit log.
        master_addr: Option<String> = "masterAddr";
        /// Where the master's log ends, as far as the slave knows.
        master_flush_offset: i64 = "masterFlushOffset";
        /// Where the slave's log ends.
        max_offset: i64 = "maxOffset";
        /// Bytes received in the last second.
        transferred_byte_in_second: i64 = "transferredByteInSecond";
    }
}

body! {
    /// Answer to GET_BROKER_HA_STATUS (907).
    #[derive(Eq)]
    pub struct HaRuntimeInfo: Standard {
        /// On a slave: its replication state.
        ha_client_runtime_info: HaClientRuntimeInfo = "haClientRuntimeInfo";
        /// On a master: its slaves.
        ha_connection_info: Vec<HaConnectionRuntimeInfo> = "haConnectionInfo";
        /// The number of slaves in sync.
        in_sync_slave_nums: i32 = "inSyncSlaveNums";
        /// Whether this broker is a master.
        master: bool = "master";
        /// Where a master's log ends.
        master_commit_log_max_offset: i64 = "masterCommitLogMaxOffset";
        /// Set if waiting does not end the `trouble` of a slave. Only mini-MQ brokers send this field.
        needs_operator: Option<bool> = "needsOperator";
        /// Why replication does not work, if it does not. Only mini-MQ brokers send this field.
        trouble: Option<String> = "trouble";
    }
}

body! {
    /// One member of a broker set.
    #[derive(Eq)]
    pub struct ReplicaIdentity: Standard {
        /// Whether the name server receives the broker's heartbeats.
        alive: bool = "alive";
        /// The address at which clients reach the broker.
        broker_address: String = "brokerAddress";
        /// Its `brokerId`.
        broker_id: i64 = "brokerId";
        /// The name of its set.
        broker_name: String = "brokerName";
    }
}

body! {
    /// A broker set, as the name servers know it.
    #[derive(Eq)]
    pub struct ReplicasInfo: Standard {
        /// The brokers that hold every acknowledged message.
        in_sync_replicas: Vec<ReplicaIdentity> = "inSyncReplicas";
        /// Where clients reach the master.
        master_address: Option<String> = "masterAddress";
        /// The `brokerId` of the master.
        master_broker_id: Option<i64> = "masterBrokerId";
        /// Increases with each new master.
        master_epoch: i64 = "masterEpoch";
        /// The other brokers of the set.
        not_in_sync_replicas: Vec<ReplicaIdentity> = "notInSyncReplicas";
        /// Increases with each change of the in-sync set.
        sync_state_set_epoch: i64 = "syncStateSetEpoch";
    }
}

body! {
    /// Answer to CONTROLLER_GET_SYNC_STATE_DATA (1006).
    #[derive(Eq)]
    pub struct BrokerReplicasInfo: Standard, large {
        /// Name of a broker set → its master and members.
        replicas_info_table: BTreeMap<String, ReplicasInfo> = "replicasInfoTable";
    }
}
