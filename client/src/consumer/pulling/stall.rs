//! Reports a queue as stalled if the application does not finish its oldest message. The report comes after
//! `STALLED_AFTER`, or sooner if that message blocks all later ones.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::queue::AssignedQueue;
use crate::consumer::health::STALLED_AFTER;
use crate::consumer::status::ConsumerPart;
use crate::error::Error;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Shorter, so that a reported stall is cleared promptly.
const STALLED_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Never returns.
pub(super) async fn report_stalls(queue: &AssignedQueue, is_polled: bool) {
    let oldest_unfinished_offset = || queue.has_in_flight().then(|| queue.committable());
    loop {
        let Some(offset) = oldest_unfinished_offset() else {
            sleep(CHECK_INTERVAL).await;
            continue;
        };
        let since = Instant::now();
        let mut stall_indicator = None;
        loop {
            sleep(if stall_indicator.is_some() {
                STALLED_CHECK_INTERVAL
            } else {
                CHECK_INTERVAL
            })
            .await;
            if oldest_unfinished_offset() != Some(offset) {
                break;
            }
            if since.elapsed() >= STALLED_AFTER || is_blocked(queue) {
                let reason = match is_polled {
                    true => "the application has neither acknowledged nor committed it",
                    false => "no handler has finished it",
                };
                let message_queue = (*queue.queue).clone();
                let indicator = stall_indicator.get_or_insert_with(|| {
                    queue
                        .membership
                        .health
                        .indicator(ConsumerPart::Queue(message_queue.clone()))
                });
                indicator.report_failure(&Error::Stalled {
                    queue: message_queue,
                    offset,
                    reason: reason.to_owned(),
                });
            }
        }
    }
}

/// Whether the buffer has no message left to hand out, and is too full to pull more.
fn is_blocked(queue: &AssignedQueue) -> bool {
    let membership = &queue.membership;
    queue.with_buffer(|messages| {
        let is_full = messages.is_full(&membership.settings.limits)
            || messages.bytes() >= membership.budget.available();
        messages.waiting_count() == 0 && is_full
    })
}
