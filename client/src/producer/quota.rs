//! Waits when a broker refuses a send because of a quota, and sends it again.
//!
//! Refused sends stand in a line, and later ones join it. After the time that the broker has named, the oldest goes alone. Each answer
//! that is no refusal lets one more be in flight, so the broker is not flooded with sends that it must refuse.
//!
//! Sends to a chosen queue are always in a line, because they must keep their order. One that leaves while another is in flight has
//! `FLAG_FOLLOWS`, so that the broker does not store it after a refusal of which this client has not heard yet.

use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::body::MessageQueue;
use minimq_protocol::code::response;
use minimq_protocol::header::RETRY_AFTER_MS;
use minimq_protocol::refusal::RefusalKind;
use minimq_remoting::CallError;
use tokio::time::Instant;

use super::shared::Shared;
use crate::error::Error;

/// A send stops waiting this long before its deadline. A refusal says that nothing was stored, and a timeout would not.
const TIME_FOR_ANSWER: Duration = Duration::from_millis(250);

pub(super) fn is_over_quota(error: &Error) -> bool {
    error.refusal_kind() == Some(RefusalKind::Quota)
}

/// The time to wait, if a quota has refused the send.
fn retry_after(answer: &Command) -> Option<Duration> {
    if answer.code != response::FLOW_CONTROL {
        return None;
    }
    let ms = answer.ext.get(RETRY_AFTER_MS)?.parse().ok()?;
    Some(Duration::from_millis(ms))
}

impl Shared {
    /// Makes one attempt of a send. The answer is a refusal by a quota only if the time is nearly over.
    pub(super) async fn call_within_quota(
        &self,
        addr: &str,
        request: impl Fn() -> Command,
        queue: &MessageQueue,
        is_ordered: bool,
        deadline: Instant,
        attempt_limit: Duration,
    ) -> Result<Command, CallError> {
        let left = || deadline.saturating_duration_since(Instant::now());
        let call = |flag| {
            let mut request = request();
            if is_ordered {
                request.flag |= flag;
            }
            let time = left().min(attempt_limit);
            self.core.remoting.call(addr, request, time)
        };
        let lines = &self.quota_lines;
        let give_up = deadline - TIME_FOR_ANSWER.min(left() / 4);
        let mut place =
            (is_ordered || lines.has_waiting_sends()).then(|| lines.place(queue, is_ordered));
        loop {
            let answer = match &mut place {
                Some(place) => match place.turn(give_up).await {
                    Ok(flag) => place.call(call(flag)).await?,
                    Err(refusal) => return Ok(*refusal),
                },
                None => call(0).await?,
            };
            let Some(wait) = retry_after(&answer) else {
                return Ok(answer);
            };
            place
                .get_or_insert_with(|| lines.place(queue, is_ordered))
                .refused(answer, wait);
        }
    }
}
