//! Which messages of a topic are deduplicated, and for how long.

use minimq_protocol::body::TopicConfig;
use minimq_protocol::message::dedup::{DEDUP_ID, DEDUP_MARK, INHERITED};
use minimq_protocol::message::properties::Properties;
use minimq_protocol::settings::attributes::DEDUP_WINDOW;
use minimq_store::AppendMessage;

const OWN_IDS_WINDOW_MS: i64 = 120_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Rule {
    /// The messages whose sender has chosen a `DEDUP_ID`.
    #[default]
    OwnIds,
    /// The topic has `dedup.window`.
    AllMessages { window_ms: i64 },
}

impl Rule {
    pub(crate) fn of(topic: &TopicConfig) -> Self {
        match DEDUP_WINDOW.number_in(&topic.attributes) {
            Some(seconds) => Self::AllMessages {
                window_ms: seconds.saturating_mul(1000),
            },
            None => Self::OwnIds,
        }
    }

    pub(super) fn window_ms(self) -> i64 {
        match self {
            Self::OwnIds => OWN_IDS_WINDOW_MS,
            Self::AllMessages { window_ms } => window_ms,
        }
    }

    /// Whether this rule covers all messages that `other` covers.
    pub(super) fn includes(self, other: Self) -> bool {
        self != Self::OwnIds || other == Self::OwnIds
    }

    /// `message` is planned or stored, and so has this broker set's `DEDUP_MARK`.
    pub(super) fn covers(self, message: &AppendMessage<'_>) -> bool {
        let property = |name| {
            [message.appended_properties, message.properties]
                .into_iter()
                .find_map(|list| Properties::from_bytes(list).get(name))
        };
        self != Self::OwnIds
            || property(DEDUP_ID).is_some_and(|id| !id.is_empty())
                && !property(DEDUP_MARK).is_some_and(|mark| mark.ends_with(INHERITED))
    }
}
