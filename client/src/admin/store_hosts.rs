//! Finds the broker that stores a message. An offset id contains the *store host*: the IP address and port of the
//! master that stored the message. That address may be unusable, because the master may be gone, or be registered under
//! a host name or a mapped port.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use minimq_protocol::message::id::OffsetId;

use super::Admin;
use crate::connection::dialling::has_broker_at;

impl Admin {
    /// The address for requests about a message. Falls back to the id's store host, so that lookups also work without
    /// name servers.
    pub(super) async fn broker_of_id(&self, id: OffsetId) -> String {
        let registered = self.registered_broker_of(id).await;
        registered.unwrap_or_else(|| id.host.to_string())
    }

    /// Returns the id's store host if it is a registered broker, or else the address of a registered broker that has the
    /// message.
    pub async fn registered_broker_of(&self, id: OffsetId) -> Option<String> {
        let info = self.cluster_info().await.ok()?;
        let store_host = id.host.to_string();
        if has_broker_at(&info, &store_host) {
            return Some(store_host);
        }
        // Only the right set has a message with this id at the id's log offset. All brokers of a set have the same log, so
        // any of them can answer.
        let mut answers = FuturesUnordered::new();
        for set in info.broker_addr_table.into_values() {
            answers.push(async move {
                let addr = set.broker_addrs.into_values().next()?;
                let message = self.message_at(&addr, id.physical_offset).await.ok()?;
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
}
