//! A slave becomes master: codes 31022 and 31024, which only our own brokers know.

use super::header;

header! {
    /// Code 31022, to the slave that is to become master.
    pub struct ElectMasterRequest {
        /// Promotes the slave even if its master refuses to hand over, or another slave has more messages.
        force: bool = b"force" or false,
    }

    /// Answer to 31022.
    pub struct ElectMasterResponse<'a> {
        /// The new master's role: `SYNC_MASTER` or `ASYNC_MASTER`.
        broker_role: &'a str = b"brokerRole",
        /// Where its log ended then.
        log_end: i64 = b"logEnd",
        /// The old master's address, if known.
        old_master: Option<&'a str> = b"oldMaster",
        /// Whether the old master has handed over and is now a slave.
        handed_over: bool = b"handedOver" or false,
    }

    /// Code 31024, to a master, from the slave that takes its place.
    pub struct HandOverRequest<'a> {
        /// `pause`: take no messages for now; `resume`: take them again; `stepDown`: become a slave after that pause;
        /// `follow`: become a slave, another is master already; `elected`: the same, by an election of the name servers.
        step: &'a str = b"step",
        /// Name of both brokers.
        broker_name: &'a str = b"brokerName",
        /// The `brokerId` that the old master gets as a slave.
        broker_id: i64 = b"brokerId",
        /// Where clients reach the new master.
        master_addr: &'a str = b"masterAddr",
        /// Where slaves copy its log.
        ha_server_addr: &'a str = b"haServerAddr",
        /// Time of the election, ms since 1970; the latest election wins. In the step `elected`, this is the epoch.
        elected: i64 = b"elected",
    }

    /// Answer to 31024.
    pub struct HandOverResponse {
        /// Where the log ends.
        log_end: i64 = b"logEnd",
    }
}
