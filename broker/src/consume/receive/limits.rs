//! Limits the number of pending messages: `maxInFlightPerGroup` for each group, and `maxInFlight` for the whole broker.

use minimq_protocol::header::POLLING_FULL;

use crate::base::Refusal;
use crate::config::BrokerConfig;

use super::service::ReceiveService;

enum Limit {
    PerGroup,
    PerBroker,
}

impl ReceiveService {
    /// The limit that the group will reach first, and how many more messages it allows.
    fn nearest_limit(&self, group: &str, config: &BrokerConfig) -> (Limit, i64) {
        let (group_pending, total_pending) = self.log.tables().in_flight.pending(group);
        std::cmp::min_by_key(
            (
                Limit::PerGroup,
                config.max_in_flight_per_group - group_pending,
            ),
            (Limit::PerBroker, config.max_in_flight - total_pending),
            |(_, remaining)| *remaining,
        )
    }

    pub(crate) fn remaining_capacity(&self, group: &str, config: &BrokerConfig) -> i64 {
        let (_, remaining) = self.nearest_limit(group, config);
        remaining
    }

    pub(super) fn limit_refusal(&self, group: &str, config: &BrokerConfig) -> Refusal {
        let why = match self.nearest_limit(group, config).0 {
            Limit::PerGroup => format!(
                "group {group} has {} messages that are in flight or wait for their turn in a message group: \
                 acknowledge some, or raise maxInFlightPerGroup",
                config.max_in_flight_per_group
            ),
            Limit::PerBroker => format!(
                "the groups of the broker have {} messages in flight together: acknowledge some, delete unused groups \
                 with their offsets, or raise maxInFlight",
                config.max_in_flight
            ),
        };
        Refusal::new(POLLING_FULL, why)
    }
}
