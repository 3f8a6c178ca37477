//! Checks, before a send, that the broker supports the message's delay level or, for a timed message, has timers.
//!
//! A broker silently treats a delay level above its highest as the highest. A user who passes 60, meaning seconds,
//! would by default get two hours. So for a level beyond the default list, the client first asks for the broker's list.

use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::message::delay_level::DelayLevels;

use super::shared::ProducerState;
use crate::error::{Error, Result};
use crate::message::outgoing::Outgoing;

/// The highest level of a broker whose `messageDelayLevel` is not set.
pub(super) const DEFAULT_MAX_LEVEL: i32 = 18;

impl Outgoing {
    pub(super) fn needs_delay_check(&self) -> bool {
        self.is_timed || self.delay_level > DEFAULT_MAX_LEVEL
    }
}

impl ProducerState {
    /// If the broker's list of levels cannot be read, any level is accepted.
    pub(super) async fn check_delay_level(&self, addr: &str, outgoing: &Outgoing) -> Result<()> {
        if outgoing.is_timed {
            return self.core.require_timer_support(addr, &outgoing.topic).await;
        }
        let level = outgoing.delay_level;
        let is_supported = |max_level: i32| level <= max_level;
        // The cache is never used to refuse a level, because the broker may have been restarted with more levels.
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
        let max_level = match self.core.call(addr, request, timeout).await {
            Ok(answer) => parse_max_level(&answer.body).unwrap_or(i32::MAX),
            Err(Error::Refused { .. }) => i32::MAX,
            // The broker is unreachable. Let the send itself run into that error and report it.
            Err(_) => return Ok(()),
        };
        self.delay_levels.insert(addr.to_owned(), max_level);
        if is_supported(max_level) {
            return Ok(());
        }
        Err(Error::Message {
            topic: outgoing.topic.clone(),
            reason: format!(
                "its delay level is {level}, but the broker {addr} has levels 1 to {max_level}: a level is a place in \
                 the list messageDelayLevel, not a time"
            ),
        })
    }
}

fn parse_max_level(settings: &[u8]) -> Option<i32> {
    let settings = String::from_utf8_lossy(settings);
    let key = "messageDelayLevel=";
    let levels = settings.lines().find_map(|line| line.strip_prefix(key))?;
    Some(DelayLevels::parse(levels).ok()?.max_level())
}
