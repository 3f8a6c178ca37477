//! Finds the broker that has a message. Its id holds the IP address and port that its master had at the time. That master may be gone, or
//! be registered under a host name or a mapped port.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use minimq_protocol::message_id::OffsetId;

use super::Admin;
use crate::dialling::has_broker_at;

/// The registered address of the broker that an id names, or else of one that has the message.
pub async fn registered_broker_of(admin: &Admin, id: OffsetId) -> Option<String> {
    let info = admin.cluster_info().await.ok()?;
    let store_host = id.host.to_string();
    if has_broker_at(&info, &store_host) {
        return Some(store_host);
    }
    // The members of a set have the same log. Other sets have no message at that offset, or one with another id.
    let mut answers = FuturesUnordered::new();
    for set in info.broker_addr_table.into_values() {
        answers.push(async move {
            let addr = set.broker_addrs.into_values().next()?;
            let message = admin.message_at(&addr, id.physical_offset).await.ok()?;
            (message.record().message_id() == id).then_some(addr)
        });
    }
    while let Some(found) = answers.next().await {
        if found.is_some() {
            return found;
        }
    }
    None
}

impl Admin {
    /// The address for requests about a message. An id also works without name servers.
    pub(super) async fn broker_of_id(&self, id: OffsetId) -> String {
        let registered = registered_broker_of(self, id).await;
        registered.unwrap_or_else(|| id.host.to_string())
    }
}
