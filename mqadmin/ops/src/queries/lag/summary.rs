//! A consumer group's lag, summed over topics or brokers, with its trend and its descriptions.

use std::time::Duration;

use minimq_protocol::report::lag::TopicLag;

use crate::output::text;

/// If the oldest waiting message is younger than this, the trend is reported as steady. Consumers commit only every
/// 5 s, so such a small lag rises and falls with the commits.
const MIN_AGE_FOR_TREND: Duration = Duration::from_secs(10);
/// Rates that differ by less than this fraction count as equal.
const RATE_NOISE: f64 = 0.05;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trend {
    Growing,
    Steady,
    Shrinking,
}

#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Lag {
    /// Messages that are not consumed.
    pub messages: i64,
    /// The part of `messages` that the group will still consume. A topic does not count if the group has unsubscribed
    /// from it, or if the group's filter drops all its unconsumed messages.
    pub waiting: i64,
    /// The age of the oldest waiting message. `None` if it is not known.
    pub oldest_age: Option<Duration>,
    /// Messages that arrive per second. `None` if it is not known yet.
    pub in_rate: Option<f64>,
    /// Messages that are finished or dropped per second.
    pub out_rate: f64,
    /// Messages that members fetch per second.
    pub delivery_rate: f64,
    pub queues: usize,
    /// Whether a deployed filter may yet drop some of the waiting messages.
    pub has_deployed_filter: bool,
    /// Messages per second by which `waiting` grows.
    growth_rate: f64,
    /// Whether messages wait in a topic or at a broker whose rates are not known yet.
    lacks_rates: bool,
}

impl Lag {
    /// Adds the lag of one topic at one broker. `part.flow` is `None` until the broker has observed the group for some
    /// seconds.
    pub(super) fn add(&mut self, part: &TopicLag) {
        self.messages = self.messages.saturating_add(part.messages);
        self.queues += usize::try_from(part.queues).unwrap_or(0);
        self.delivery_rate += part.delivery_rate;
        self.out_rate += part.flow.map_or(part.delivery_rate, |flow| flow.out_rate);
        if let Some(flow) = part.flow.filter(|_| !part.is_unsubscribed) {
            *self.in_rate.get_or_insert(0.0) += flow.in_rate;
        }
        // `time_ms` is the age of the oldest unconsumed message that passes the filter. It is 0 only if none passes.
        if part.messages > 0 && !part.is_unsubscribed && part.time_ms != Some(0) {
            self.waiting = self.waiting.saturating_add(part.messages);
            self.has_deployed_filter |= part.has_deployed_filter;
            self.growth_rate += part.flow.map_or(0.0, |flow| flow.in_rate - flow.out_rate);
            self.lacks_rates |= part.flow.is_none();
            let part_age = part
                .time_ms
                .map(|ms| Duration::from_millis(ms.unsigned_abs()));
            // Keep the greatest age. A zero in `oldest_age` only means that no message waited in the earlier parts, so
            // it must not win over an unknown age (`None`).
            self.oldest_age = self.oldest_age.filter(|time| !time.is_zero()).max(part_age);
        } else if self.waiting == 0 {
            self.oldest_age = Some(Duration::ZERO);
        }
    }

    /// `None` if nothing waits, or the rates are not known yet.
    pub fn trend(&self) -> Option<Trend> {
        if self.waiting == 0 || self.lacks_rates {
            return None;
        }
        let is_noise = self.oldest_age.is_some_and(|time| time < MIN_AGE_FOR_TREND)
            || self.growth_rate.abs() <= RATE_NOISE * self.out_rate;
        Some(if is_noise {
            Trend::Steady
        } else if self.growth_rate > 0.0 {
            Trend::Growing
        } else {
            Trend::Shrinking
        })
    }

    /// Whether the oldest message has waited for `limit`, and the group will not catch up within another `limit`.
    pub fn is_late(&self, limit: Duration) -> bool {
        let catches_up = -self.growth_rate * limit.as_secs_f64() >= self.waiting as f64;
        self.oldest_age.is_some_and(|time| time >= limit) && !catches_up
    }

    pub fn oldest_age_ms(&self) -> Option<u64> {
        match self.waiting {
            0 => Some(0),
            _ => self.oldest_age.map(|time| time.as_millis() as u64),
        }
    }

    pub fn oldest_age_text(&self) -> String {
        match self.waiting {
            0 => "-".to_owned(),
            _ => self.oldest_age.map_or("?".to_owned(), text::span),
        }
    }

    pub fn trend_text(&self) -> &'static str {
        match self.trend() {
            Some(Trend::Growing) => "growing",
            Some(Trend::Steady) => "steady",
            Some(Trend::Shrinking) => "shrinking",
            None => "",
        }
    }

    pub fn in_rate_text(&self) -> String {
        self.in_rate
            .map_or("-".to_owned(), |rate| format!("{rate:.1}"))
    }

    pub fn out_rate_text(&self) -> String {
        format!("{:.1}", self.out_rate)
    }

    /// Describes the lag. The text is meant to follow a sentence that names the group.
    pub fn sentence(&self) -> String {
        let mut text = format!("Its lag is {}.", self.messages);
        if self.waiting == 0 && self.messages > 0 {
            text += " None of these messages waits: the group's subscription or filter drops them.";
        } else if self.waiting > 0 && self.oldest_age.is_some() {
            text += &format!(" The oldest message has waited {}.", self.oldest_age_text());
        }
        if let Some(rates) = self.rates_text() {
            text += &format!(" Each second, {rates}.");
        }
        text
    }

    /// Describes the rates, as in `40.0 messages come in and 2.0 go out: the lag is growing`. `None` if they are not
    /// known yet.
    pub fn rates_text(&self) -> Option<String> {
        let rates = format!(
            "{:.1} messages come in and {:.1} go out",
            self.in_rate?, self.out_rate
        );
        Some(match self.trend() {
            Some(_) => format!("{rates}: the lag is {}", self.trend_text()),
            None => rates,
        })
    }
}

#[cfg(test)]
mod tests {
    use minimq_protocol::report::lag::Flow;

    use super::*;

    #[test]
    fn a_group_is_late_unless_its_messages_are_young_or_it_catches_up_soon() {
        let trend_and_is_late = |oldest_age_ms, in_rate, out_rate| {
            let (mut part, mut flow, mut lag) =
                (TopicLag::default(), Flow::default(), Lag::default());
            (flow.in_rate, flow.out_rate) = (in_rate, out_rate);
            (part.messages, part.time_ms, part.flow) = (1000, Some(oldest_age_ms), Some(flow));
            lag.add(&part);
            (lag.trend_text(), lag.is_late(Duration::from_secs(60)))
        };
        assert_eq!(trend_and_is_late(70_000, 40.0, 2.0), ("growing", true));
        assert_eq!(trend_and_is_late(70_000, 40.0, 41.0), ("steady", true));
        assert_eq!(trend_and_is_late(70_000, 0.0, 2.0), ("shrinking", true));
        // The 1000 messages are consumed within 5 s.
        assert_eq!(trend_and_is_late(70_000, 0.0, 200.0), ("shrinking", false));
        assert_eq!(trend_and_is_late(4_000, 250.0, 200.0), ("steady", false));
        // An age of 0 means that no message passes the filter.
        assert_eq!(trend_and_is_late(0, 40.0, 0.0), ("", false));
    }
}
