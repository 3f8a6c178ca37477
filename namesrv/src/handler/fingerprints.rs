//! Stores the [fingerprint](minimq_protocol::header::fingerprint) that each broker sends when it registers, and hands
//! the fingerprints to clients. A client can then notice that it has reached a different broker with the same name and
//! advertised address, as can happen with containers.

use minimq_protocol::Command;
use minimq_protocol::header::fingerprint::{
    FINGERPRINT_FIELD, FINGERPRINTS_FIELD, with_fingerprints,
};

use super::State;
use crate::registry::Registry;

impl State {
    /// Stores the fingerprint from a registration. If `addr` had none yet, also removes the fingerprints of brokers
    /// that are no longer registered.
    pub(super) fn record_fingerprint(&self, addr: &str, request: &Command, registry: &Registry) {
        let mut by_address = self.fingerprints.write();
        let Some(fingerprint) = request.ext.get(FINGERPRINT_FIELD) else {
            by_address.remove(addr);
            return;
        };
        if by_address.insert(addr.into(), fingerprint.into()).is_none() {
            by_address.retain(|addr, _| registry.is_live(addr));
        }
    }

    /// If `request` asks for fingerprints, adds those of the topic's brokers. A request for cluster information names
    /// no topic, and gets those of all brokers.
    pub(super) fn add_fingerprints(&self, request: &Command, answer: Command) -> Command {
        if !request.ext.contains(FINGERPRINTS_FIELD) {
            return answer;
        }
        let topic = request.ext.get("topic");
        let broker_sets = match topic.and_then(|topic| self.view.route(topic)) {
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
        let by_address = self.fingerprints.read();
        let addrs = broker_sets.iter().flat_map(|set| set.addrs.values());
        with_fingerprints(
            answer,
            addrs.filter_map(|addr| by_address.get_key_value(&**addr)),
        )
    }
}
