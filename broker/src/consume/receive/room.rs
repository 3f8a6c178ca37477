//! The limits on messages in flight: for each group, and for the whole broker.

use minimq_protocol::header::POLLING_FULL;

use crate::base::Refusal;
use crate::config::BrokerConfig;

use super::service::Receives;

enum Limit {
    OfGroup,
    OfBroker,
}

impl Receives {
    /// The limit that leaves the group the least room, and that room.
    fn nearest_limit(&self, group: &str, config: &BrokerConfig) -> (Limit, i64) {
        let (of_group, of_all) = self.log.tables().received.pending(group);
        std::cmp::min_by_key(
            (Limit::OfGroup, config.max_in_flight_per_group - of_group),
            (Limit::OfBroker, config.max_in_flight - of_all),
            |(_, room)| *room,
        )
    }

    /// How many more messages of the group may be pending.
    pub(crate) fn room(&self, group: &str, config: &BrokerConfig) -> i64 {
        self.nearest_limit(group, config).1
    }

    pub(super) fn no_room(&self, group: &str, config: &BrokerConfig) -> Refusal {
        let why = match self.nearest_limit(group, config).0 {
            Limit::OfGroup => format!(
                "group {group} has {} messages that are in flight or wait for their turn in a message group: acknowledge some, or raise maxInFlightPerGroup",
                config.max_in_flight_per_group
            ),
            Limit::OfBroker => format!(
                "the groups of the broker have {} messages in flight together: acknowledge some, delete unused groups with their offsets, or raise maxInFlight",
                config.max_in_flight
            ),
        };
        Refusal::new(POLLING_FULL, why)
    }
}
