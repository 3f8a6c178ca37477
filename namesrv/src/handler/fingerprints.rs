//! Passes the [fingerprints](minimq_protocol::internal::fingerprint) that brokers register on to clients. A fingerprint
//! lets a client notice that it has reached a different broker with the same name and address.

use minimq_protocol::Command;
use minimq_protocol::internal::fingerprint::{
    FINGERPRINT_FIELD, FINGERPRINTS_FIELD, with_fingerprints,
};

use super::State;
use crate::registry::Registry;

impl State {
    /// Stores the fingerprint of an accepted registration. When one is added, those of departed brokers are dropped.
    pub(super) fn record_fingerprint(&self, addr: &str, request: &Command, registry: &Registry) {
        let mut known = self.fingerprints.write();
        let Some(fingerprint) = request.ext.get(FINGERPRINT_FIELD) else {
            known.remove(addr);
            return;
        };
        if known.insert(addr.into(), fingerprint.into()).is_none() {
            known.retain(|addr, _| registry.is_live(addr));
        }
    }

    /// Adds the fingerprints of the brokers in a route or in the list of clusters, if the request asks for them.
    pub(super) fn add_fingerprints(&self, request: &Command, answer: Command) -> Command {
        if !request.ext.contains(FINGERPRINTS_FIELD) {
            return answer;
        }
        let topic = request.ext.get("topic");
        let sets = match topic.and_then(|topic| self.view.route(topic)) {
            Some(route) => {
                Vec::from_iter(route.queues().iter().map(|queue| queue.broker.members()))
            }
            None => Vec::from_iter(
                self.view
                    .directory()
                    .brokers
                    .values()
                    .map(|set| set.members()),
            ),
        };
        let known = self.fingerprints.read();
        let addrs = sets.iter().flat_map(|set| set.addrs.values());
        with_fingerprints(
            answer,
            addrs.filter_map(|addr| known.get_key_value(&**addr)),
        )
    }
}
