//! Headers for automatic failover. Codes 1005 and 1011 are from RocketMQ 5.x, which calls a name server that elects
//! masters a *controller*. Only mini-MQ has the other codes.

use std::borrow::Cow;

use super::header;

/// An extra field of `ReportMemberRequest`: `true` while the broker's store cannot write, for instance because its disk
/// is full.
pub const CANNOT_WRITE: &str = "cannotWrite";

header! {
    /// Answer to `CONTROLLER_GET_METADATA_INFO` (1005).
    pub struct GetMetaDataResponse<'a> {
        /// The ids of all name servers in the Raft group, separated by `;`.
        group: Cow<'a, str> = b"group",
        /// Id of the leader, if there is one.
        controller_leader_id: Option<Cow<'a, str>> = b"controllerLeaderId",
        controller_leader_address: Option<Cow<'a, str>> = b"controllerLeaderAddress",
        /// Whether the answering name server is the leader.
        is_leader: bool = b"isLeader" or false,
        /// All name servers in the Raft group, as `id-address`, separated by `;`.
        peers: Cow<'a, str> = b"peers",
    }

    /// Request `REPORT_MEMBER` (31020): the heartbeat that a broker with `enableControllerMode` sends to each name
    /// server.
    pub struct ReportMemberRequest<'a> {
        /// Name of the broker set.
        broker_name: &'a str = b"brokerName",
        /// The broker's id within the set.
        broker_id: i64 = b"brokerId",
        /// Identifies the data on the broker's disk, so that the name servers notice when it has been wiped.
        store_id: &'a str = b"storeId",
        /// The address at which clients reach the broker.
        broker_addr: &'a str = b"brokerAddr",
        /// The address from which slaves replicate the broker's log.
        ha_server_addr: &'a str = b"haServerAddr",
        /// The epoch in which the broker is currently master or slave. 0 right after it starts.
        epoch: i64 = b"epoch",
        /// The highest epoch that the broker has ever seen. It is kept across restarts.
        newest_epoch: i64 = b"newestEpoch",
        /// The last epoch that the broker's log has reached.
        log_epoch: i64 = b"logEpoch",
        log_end: i64 = b"logEnd",
        /// Whether the broker's log has every message that the broker has acknowledged.
        intact: bool = b"intact",
        /// Whether the broker may become master.
        electable: bool = b"electable" or true,
        /// Whether the broker is stopping, so that another one must take over at once.
        leaving: bool = b"leaving" or false,
        /// Only from the master: the brokerIds of the proposed in-sync set, separated by `,`.
        in_sync: Option<Cow<'a, str>> = b"inSync",
        /// Only from the master: the version of the in-sync set that `in_sync` is to replace.
        version: Option<i64> = b"version",
    }

    /// Answer to `REPORT_MEMBER` (31020).
    pub struct ReportMemberResponse<'a> {
        /// The epoch of the set, or 0 if it has never had a master.
        epoch: i64 = b"epoch",
        /// The brokerId of its master, if it has one.
        master_broker_id: Option<i64> = b"masterBrokerId",
        /// Where clients reach the master.
        master_addr: Option<Cow<'a, str>> = b"masterAddr",
        /// Where slaves copy the master's log.
        ha_server_addr: Option<Cow<'a, str>> = b"haServerAddr",
        /// The brokerIds of the in-sync set, separated by `,`.
        in_sync: Cow<'a, str> = b"inSync",
        /// The version of the in-sync set, which increases with each change.
        version: i64 = b"version",
        /// How many brokers the set has, whether they run or not.
        member_count: Option<i64> = b"memberCount",
        /// Whether the master must step down.
        step_down: bool = b"stepDown" or false,
        /// The name server's time, ms since 1970. The broker uses it only to warn if their clocks differ.
        time: Option<i64> = b"time",
    }

    /// Request `ELECT_MASTER` (31022): asks the leader of the name servers to elect a new master for a set.
    pub struct ElectMemberRequest<'a> {
        /// Name of the broker set.
        broker_name: &'a str = b"brokerName",
        /// The broker to elect; by default the one with the most complete log.
        broker_id: Option<i64> = b"brokerId",
        /// Elects the broker even if it lacks acknowledged messages.
        force: bool = b"force" or false,
    }

    /// Request 1011 (`CleanControllerBrokerDataRequestHeader` of RocketMQ 5.x): asks the leader of the name servers to
    /// remove a broker from its set.
    pub struct RemoveMemberRequest<'a> {
        /// Name of the broker set.
        broker_name: &'a str = b"brokerName",
        /// The broker to remove.
        broker_id: i64 = b"brokerControllerIdsToClean",
    }

    /// Request `AGREE` (31023): a Raft message from one name server to another.
    pub struct AgreeRequest<'a> {
        /// The message type: `hello` (a query for the receiver's identity and status), or Raft's `append`, `vote` or
        /// `snapshot`.
        step: &'a str = b"step",
        /// Id of the receiving name server.
        to: &'a str = b"to",
        /// The expected id of the data on the receiver's disk. A wiped receiver has another id, and refuses the
        /// message. Absent in `hello`.
        store: Option<&'a str> = b"store",
    }
}
