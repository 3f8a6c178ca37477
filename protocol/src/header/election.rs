//! Headers of the requests that promote a slave to master and make the old master hand over its role. Only mini-MQ has
//! them.

use super::header;

header! {
    /// Request `ELECT_MASTER` (31022), to the slave that is to become master.
    pub struct ElectMasterRequest {
        /// Promotes the slave even if its master refuses to hand over, or another slave has more messages.
        force: bool = b"force" or false,
    }

    /// Answer to `ELECT_MASTER` (31022).
    pub struct ElectMasterResponse<'a> {
        /// The new master's role: `SYNC_MASTER` or `ASYNC_MASTER`.
        broker_role: &'a str = b"brokerRole",
        /// Where the new master's log ended at the promotion.
        log_end: i64 = b"logEnd",
        /// The old master's address, if known.
        old_master: Option<&'a str> = b"oldMaster",
        /// Whether the old master has handed over and is now a slave.
        handed_over: bool = b"handedOver" or false,
    }

    /// Request `HAND_OVER` (31024), to a master from the slave that replaces it.
    pub struct HandOverRequest<'a> {
        /// The step of the handover:
        /// - `pause`: stop accepting messages.
        /// - `resume`: accept messages again.
        /// - `stepDown`: become a slave, after `pause`.
        /// - `follow`: become a slave, because another broker is already master.
        /// - `elected`: like `follow`, after an election by the name servers.
        step: &'a str = b"step",
        /// The broker name that the old and the new master share.
        broker_name: &'a str = b"brokerName",
        /// The `brokerId` that the old master gets as a slave.
        broker_id: i64 = b"brokerId",
        /// Where clients reach the new master.
        master_addr: &'a str = b"masterAddr",
        /// The address from which slaves replicate the new master's log.
        ha_server_addr: &'a str = b"haServerAddr",
        /// If several slaves were promoted, the one with the highest value wins. It is the time of the promotion in ms
        /// since 1970, except in the step `elected`, where it is the epoch that the name servers assigned.
        elected: i64 = b"elected",
    }

    /// Answer to `HAND_OVER` (31024).
    pub struct HandOverResponse {
        /// The end offset of the old master's commit log.
        log_end: i64 = b"logEnd",
    }
}

/// In a broker's failover heartbeat to the name servers: its heartbeat timeout in ms. A master may be replaced after
/// that time without a heartbeat, or soon after its connection has closed.
pub const HEARTBEAT_TIMEOUT_FIELD: &str = "allowedSilence";

/// In a broker's failover heartbeat: the number of name servers to which the broker sends heartbeats.
pub const NAME_SERVER_COUNT_FIELD: &str = "nameServerCount";
