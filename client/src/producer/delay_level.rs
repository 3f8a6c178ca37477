//! Checks delay levels above the default ones. If a broker does not have a level, it uses its longest delay: two
//! hours for what may have been meant as 60 seconds. So the client asks for the broker's levels before it sends such
//! a message.

use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::delay_level::DelayLevels;

use super::outgoing::Outgoing;
use super::shared::ProducerState;
use crate::error::{Error, Result};

/// The highest level of a broker whose `messageDelayLevel` is not set.
pub(super) const DEFAULT_MAX_LEVEL: i32 = 18;

impl Outgoing {
    /// Whether the message has a delivery time or a delay level that not every broker supports.
    pub(super) fn needs_delay_check(&self) -> bool {
        self.is_timed || self.delay_level > DEFAULT_MAX_LEVEL
    }
}

impl ProducerState {
    /// Refuses a message whose delay level the broker does not have. If the broker does not tell its levels, the
    /// message is accepted. A timed message is refused unless the broker has timers.
    pub(super) async fn check_delay_level(&self, addr: &str, outgoing: &Outgoing) -> Result<()> {
        if outgoing.is_timed {
            return self.core.require_timer_support(addr, &outgoing.topic).await;
        }
        let level = outgoing.delay_level;
        let is_supported = |highest: i32| level <= highest;
        // Levels above the known highest one are asked for again, because the broker may have been restarted with
        // more levels.
        if is_supported(DEFAULT_MAX_LEVEL)
            || self
                .delay_levels
                .get(addr)
                .is_some_and(|max_level| is_supported(*max_level))
        {
            return Ok(());
        }
        let request = Command::request(request::GET_BROKER_CONFIG);
        let timeout = self.core.settings.request_timeout;
        // If the levels are not disclosed, `i32::MAX` accepts every level.
        let highest = match self.core.call(addr, request, timeout).await {
            Ok(answer) => parse_max_level(&answer.body).unwrap_or(i32::MAX),
            Err(Error::Refused { .. }) => i32::MAX,
            // The send will fail for the same reason.
            Err(_) => return Ok(()),
        };
        self.delay_levels.insert(addr.to_owned(), highest);
        if is_supported(highest) {
            return Ok(());
        }
        Err(Error::Message {
            topic: outgoing.topic.clone(),
            reason: format!(
                "its delay level is {level}, but the broker {addr} has levels 1 to {highest}: a level is a place in the list messageDelayLevel, not a time"
            ),
        })
    }
}

/// The highest level in a broker's settings, which are in properties format.
fn parse_max_level(settings: &[u8]) -> Option<i32> {
    let settings = String::from_utf8_lossy(settings);
    let key = "messageDelayLevel=";
    let levels = settings.lines().find_map(|line| line.strip_prefix(key))?;
    Some(DelayLevels::parse(levels).ok()?.max_level())
}
