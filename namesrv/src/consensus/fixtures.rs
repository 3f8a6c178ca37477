//! Test fixtures for master elections.

use minimq_protocol::header::ReportMemberRequest;

use super::state::{BrokerSet, Member};

/// Broker 0 is master in epoch 1, and all three are in sync.
pub(super) fn set_of_three() -> BrokerSet {
    let member = Member {
        store: "s".into(),
        addr: "h:1".into(),
        ha_addr: "h:2".into(),
    };
    BrokerSet {
        epoch: 1,
        version: 1,
        master: Some(0),
        in_sync: [0, 1, 2].into(),
        members: (0..3).map(|id| (id, member.clone())).collect(),
    }
}

/// The heartbeat of a member of [`set_of_three`] whose store is intact and that may be elected. The set's name is `a`.
pub(super) fn heartbeat_of(broker_id: i64, epoch: i64) -> ReportMemberRequest<'static> {
    ReportMemberRequest {
        broker_name: "a",
        broker_id,
        store_id: "s",
        broker_addr: "h:1",
        ha_server_addr: "h:2",
        epoch,
        intact: true,
        electable: true,
        ..Default::default()
    }
}
