//! When a broker refuses a send as over quota, the producer waits and sends it again.
//!
//! Refused sends enter a wait queue, and later sends queue behind them. After the time that the refusal names, the
//! oldest send is retried alone. Each answer that is not a refusal allows one more send in flight, as in TCP's slow
//! start, so the broker is not flooded with sends that it must refuse.
//!
//! A send is *ordered* if the caller has chosen the message queue, directly or by a key. Such a send always goes
//! through a wait queue, to keep its place. If it starts while another is in flight, it carries `FLAG_FOLLOWS`, which
//! tells the broker not to store it if the earlier send was refused.

use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::body::MessageQueue;
use minimq_protocol::code::response;
use minimq_protocol::header::RETRY_AFTER_MS;
use minimq_protocol::refusal::RefusalKind;
use minimq_remoting::CallError;
use tokio::time::Instant;

use super::shared::ProducerState;
use crate::error::Error;

/// A send stops waiting up to this long before its deadline, so that it fails with a refusal rather than a timeout.
/// Only a refusal proves that nothing was stored.
const DEADLINE_MARGIN: Duration = Duration::from_millis(250);
const NO_ORDERING_FLAG: i32 = 0;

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

impl ProducerState {
    /// Repeats the request after each quota refusal. If the quota still refuses shortly before `deadline`, returns the
    /// last refusal as an `Ok` answer.
    pub(super) async fn call_within_quota(
        &self,
        addr: &str,
        build_request: impl Fn() -> Command,
        queue: &MessageQueue,
        is_ordered: bool,
        deadline: Instant,
        attempt_timeout: Duration,
    ) -> Result<Command, CallError> {
        let remaining = || deadline.saturating_duration_since(Instant::now());
        let send_with_flag = |ordering_flag| {
            let mut request = build_request();
            if is_ordered {
                request.flag |= ordering_flag;
            }
            let timeout = remaining().min(attempt_timeout);
            self.core.remoting.call(addr, request, timeout)
        };
        let wait_queues = &self.quota_wait_queues;
        let give_up_at = deadline - DEADLINE_MARGIN.min(remaining() / 4);
        // An unordered send bypasses the wait queues until it, or another send, is refused.
        let mut waiter = (is_ordered || wait_queues.has_waiting_sends())
            .then(|| wait_queues.new_waiter(queue, is_ordered));
        loop {
            let answer = match &mut waiter {
                Some(waiter) => match waiter.wait_until_allowed(give_up_at).await {
                    Ok(ordering_flag) => waiter.call(send_with_flag(ordering_flag)).await?,
                    Err(refusal) => return Ok(*refusal),
                },
                None => send_with_flag(NO_ORDERING_FLAG).await?,
            };
            let Some(wait) = retry_after(&answer) else {
                return Ok(answer);
            };
            waiter
                .get_or_insert_with(|| wait_queues.new_waiter(queue, is_ordered))
                .record_refusal(answer, wait);
        }
    }
}
