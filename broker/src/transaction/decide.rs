//! Decides what a check round does with one half message: the stored message of a transaction that is still open. A
//! round scans the queue of half messages in order, and asks their producers for the outcomes. The "immunity time" is
//! the age below which a message is not checked.

use minimq_protocol::message::MessageView;
use minimq_protocol::properties::name as property;

use super::half;

/// Settings and time of a round.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rules {
    /// When the round started.
    pub(super) start_ms: i64,
    /// Now.
    pub(super) now_ms: i64,
    /// The default immunity time.
    pub(super) immunity_ms: i64,
    /// The number of checks after which a message is discarded.
    pub(super) max_checks: i64,
    /// The age at which a message is discarded, whatever its number of checks.
    pub(super) max_age_ms: i64,
}

/// The age and the checks of a half message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Half {
    pub(super) born_ms: i64,
    pub(super) stored_ms: i64,
    pub(super) checks: i64,
    /// The message's own immunity time, from `CHECK_IMMUNITY_TIME_IN_SECONDS`.
    pub(super) own_immunity_ms: Option<i64>,
}

/// What the round does with a half message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    /// Discard it, because it is too old or its producer was asked too often.
    Discard,
    /// Store it again at the end of the queue and ask its producer.
    Ask,
    /// Store it again at the end of the queue: its own immunity time is not over.
    Wait,
    /// This message and all later ones are too young, so the round ends.
    End,
}

impl Half {
    pub(super) fn of(message: &MessageView, default_immunity_ms: i64) -> Self {
        let properties = message.properties();
        let own_immunity_ms = properties
            .get(property::CHECK_IMMUNITY_TIME_IN_SECONDS)
            .map(|text| match text.trim().parse::<i64>() {
                Ok(seconds) if seconds != -1 => seconds.saturating_mul(1000),
                _ => default_immunity_ms,
            });
        Self {
            born_ms: message.born_timestamp(),
            stored_ms: message.store_timestamp(),
            checks: half::numeric_property(properties, property::TRANSACTION_CHECK_TIMES)
                .unwrap_or(0),
            own_immunity_ms,
        }
    }

    pub(super) fn decide(&self, rules: &Rules) -> Decision {
        let age_ms = rules.now_ms - self.born_ms;
        if self.checks >= rules.max_checks || age_ms > rules.max_age_ms {
            return Decision::Discard;
        }
        // The scan has reached the messages stored during this round, which include its own copies.
        if (rules.start_ms..=rules.now_ms).contains(&self.stored_ms) {
            return Decision::End;
        }
        // A negative age means that the message was stored under a clock that was ahead. Requeue it: its copy ages by
        // this broker's clock, and does not block later messages.
        if age_ms < 0 {
            return Decision::Wait;
        }
        match self.own_immunity_ms {
            Some(immunity_ms) if age_ms < immunity_ms => Decision::Wait,
            None if age_ms < rules.immunity_ms => Decision::End,
            _ => Decision::Ask,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULES: Rules = Rules {
        start_ms: 100_000,
        now_ms: 100_000,
        immunity_ms: 6_000,
        max_checks: 15,
        max_age_ms: 1_000_000,
    };

    fn aged(age_ms: i64) -> Half {
        Half {
            born_ms: RULES.now_ms - age_ms,
            stored_ms: RULES.start_ms - 1,
            checks: 0,
            own_immunity_ms: None,
        }
    }

    #[test]
    fn a_round_ends_at_a_young_message_and_checks_an_old_one() {
        assert_eq!(aged(5_999).decide(&RULES), Decision::End);
        assert_eq!(aged(6_000).decide(&RULES), Decision::Ask);
        let fresh = Half {
            stored_ms: RULES.start_ms,
            ..aged(60_000)
        };
        assert_eq!(fresh.decide(&RULES), Decision::End);
    }

    #[test]
    fn the_immunity_time_of_a_message_replaces_that_of_the_broker() {
        let own = |ms| Half {
            own_immunity_ms: Some(ms),
            ..aged(30_000)
        };
        assert_eq!(own(60_000).decide(&RULES), Decision::Wait);
        assert_eq!(own(30_000).decide(&RULES), Decision::Ask);
        let young = Half {
            own_immunity_ms: Some(1_000),
            ..aged(2_000)
        };
        assert_eq!(
            young.decide(&RULES),
            Decision::Ask,
            "shorter than the others' too"
        );
    }

    #[test]
    fn a_message_that_was_checked_too_often_or_is_too_old_is_discarded() {
        let asked = |checks| Half {
            checks,
            ..aged(60_000)
        };
        assert_eq!(asked(14).decide(&RULES), Decision::Ask);
        assert_eq!(asked(15).decide(&RULES), Decision::Discard);
        assert_eq!(aged(1_000_001).decide(&RULES), Decision::Discard);
    }

    #[test]
    fn a_message_stored_in_the_future_waits_and_ends_no_round() {
        let future = Half {
            stored_ms: RULES.now_ms + 1,
            ..aged(-1)
        };
        assert_eq!(future.decide(&RULES), Decision::Wait);
    }
}
