//! The limits on messages in flight: for each group, and for the whole broker.

use minimq_protocol::header::POLLING_FULL;

use crate::base::Refusal;
use crate::config::BrokerConfig;

use super::Receives;

impl Receives {
    /// How many more messages of the group may be pending.
    pub(crate) fn room(&self, group: &str, config: &BrokerConfig) -> i64 {
        let (of_group, of_all) = self.log.tables().received.pending(group);
        (config.max_in_flight_per_group - of_group).min(config.max_in_flight - of_all)
    }

    /// Names the limit that leaves the group the least room.
    pub(super) fn no_room(&self, group: &str, config: &BrokerConfig) -> Refusal {
        let (of_group, of_all) = self.log.tables().received.pending(group);
        let why = if config.max_in_flight_per_group - of_group <= config.max_in_flight - of_all {
            format!(
                "group {group} has {} messages that are in flight or wait for their turn in a message group: acknowledge some, or raise maxInFlightPerGroup",
                config.max_in_flight_per_group
            )
        } else {
            format!(
                "the groups of the broker have {} messages in flight together: acknowledge some, delete unused groups with their offsets, or raise maxInFlight",
                config.max_in_flight
            )
        };
        Refusal::new(POLLING_FULL, why)
    }
}
