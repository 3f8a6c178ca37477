//! Decides what a round of transaction checks does with one half message.

use minimq_protocol::message::MessageView;
use minimq_protocol::message::properties::name as property;

use super::half;

/// After this many checks, a transaction counts as undecided, and its checks slow down.
pub(super) const QUICK_CHECKS: i64 = 15;
pub(super) const ROUNDS_PER_SLOW_CHECK: u64 = 10;

#[derive(Debug, Clone, Copy)]
pub(super) struct RoundRules {
    /// When the round started.
    pub(super) start_ms: i64,
    pub(super) now_ms: i64,
    /// The default immunity time, during which a new transaction is not checked.
    pub(super) immunity_ms: i64,
    /// Whether this round also checks the undecided transactions.
    pub(super) has_slow_checks: bool,
    /// The number of checks after which a message is discarded. Such a limited series of checks does not slow down.
    pub(super) max_checks: Option<i64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct HalfMessageInfo {
    /// When the transaction started.
    pub(super) born_ms: i64,
    /// When this copy of the message was stored.
    pub(super) stored_ms: i64,
    pub(super) check_count: i64,
    /// The immunity time from the message property `CHECK_IMMUNITY_TIME_IN_SECONDS`, if present. A value of -1, or an
    /// invalid one, stands for the default time.
    pub(super) custom_immunity_ms: Option<i64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    /// The producer was asked too often.
    Discard,
    /// Requeue the message, and ask its producer.
    AskProducer,
    /// Requeue the message without asking, because it is between two slow checks.
    SkipCheck,
    /// Requeue the message without asking, because it is not due for its first check yet.
    Requeue,
    /// This message and all later ones are too young, so the round ends.
    EndRound,
}

impl HalfMessageInfo {
    pub(super) fn of(message: &MessageView, default_immunity_ms: i64) -> Self {
        let properties = message.properties();
        let custom_immunity_ms = properties
            .get(property::CHECK_IMMUNITY_TIME_IN_SECONDS)
            .map(|text| match text.trim().parse::<i64>() {
                Ok(seconds) if seconds != -1 => seconds.saturating_mul(1000),
                _ => default_immunity_ms,
            });
        Self {
            born_ms: message.born_timestamp(),
            stored_ms: message.store_timestamp(),
            check_count: half::numeric_property(properties, property::TRANSACTION_CHECK_TIMES)
                .unwrap_or(0),
            custom_immunity_ms,
        }
    }

    pub(super) fn decide(&self, rules: &RoundRules) -> Decision {
        let age_ms = rules.now_ms - self.born_ms;
        if rules.max_checks.is_some_and(|max| self.check_count >= max) {
            return Decision::Discard;
        }
        // The scan has reached the messages stored since this round started, including those that it requeued.
        if (rules.start_ms..=rules.now_ms).contains(&self.stored_ms) {
            return Decision::EndRound;
        }
        // A negative age means that the transaction started under a clock that was ahead. Requeue the message, so that
        // it does not block later ones. The age of its copy is then measured by this broker's clock.
        if age_ms < 0 {
            return Decision::Requeue;
        }
        match self.custom_immunity_ms {
            // A custom immunity time may be long, so later messages must not wait for it.
            Some(immunity_ms) if age_ms < immunity_ms => Decision::Requeue,
            None if age_ms < rules.immunity_ms => Decision::EndRound,
            _ if self.check_count >= QUICK_CHECKS
                && rules.max_checks.is_none()
                && !rules.has_slow_checks =>
            {
                Decision::SkipCheck
            }
            _ => Decision::AskProducer,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULES: RoundRules = RoundRules {
        start_ms: 100_000,
        now_ms: 100_000,
        immunity_ms: 6_000,
        has_slow_checks: false,
        max_checks: None,
    };

    fn aged(age_ms: i64) -> HalfMessageInfo {
        HalfMessageInfo {
            born_ms: RULES.now_ms - age_ms,
            stored_ms: RULES.start_ms - 1,
            check_count: 0,
            custom_immunity_ms: None,
        }
    }

    #[test]
    fn a_round_ends_at_a_young_message_and_checks_an_old_one() {
        assert_eq!(aged(5_999).decide(&RULES), Decision::EndRound);
        assert_eq!(aged(6_000).decide(&RULES), Decision::AskProducer);
        let stored_in_this_round = HalfMessageInfo {
            stored_ms: RULES.start_ms,
            ..aged(60_000)
        };
        assert_eq!(stored_in_this_round.decide(&RULES), Decision::EndRound);
    }

    #[test]
    fn the_immunity_time_of_a_message_replaces_that_of_the_broker() {
        let with_immunity = |ms| HalfMessageInfo {
            custom_immunity_ms: Some(ms),
            ..aged(30_000)
        };
        assert_eq!(with_immunity(60_000).decide(&RULES), Decision::Requeue);
        assert_eq!(with_immunity(30_000).decide(&RULES), Decision::AskProducer);
        let young = HalfMessageInfo {
            custom_immunity_ms: Some(1_000),
            ..aged(2_000)
        };
        assert_eq!(
            young.decide(&RULES),
            Decision::AskProducer,
            "a custom immunity time also applies if it is shorter than the default"
        );
    }

    #[test]
    fn checks_slow_down_unless_their_number_is_limited() {
        let decide = |rules, check_count| {
            HalfMessageInfo {
                check_count,
                ..aged(60_000)
            }
            .decide(&rules)
        };
        assert_eq!(decide(RULES, 14), Decision::AskProducer);
        assert_eq!(decide(RULES, 15), Decision::SkipCheck);
        let slow_round = RoundRules {
            has_slow_checks: true,
            ..RULES
        };
        assert_eq!(decide(slow_round, 100_000), Decision::AskProducer);
        let limited = RoundRules {
            max_checks: Some(20),
            ..RULES
        };
        assert_eq!(decide(limited, 19), Decision::AskProducer);
        assert_eq!(decide(limited, 20), Decision::Discard);
    }

    #[test]
    fn a_message_stored_in_the_future_waits_and_ends_no_round() {
        let future = HalfMessageInfo {
            stored_ms: RULES.now_ms + 1,
            ..aged(-1)
        };
        assert_eq!(future.decide(&RULES), Decision::Requeue);
    }
}
