//! Reports a health problem when a queue is stalled: the application does not finish its oldest message, so the offset
//! cannot advance.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::queue::AssignedQueue;
use crate::consumer::health::STALLED_AFTER;
use crate::consumer::status::ConsumerPart;
use crate::error::Error;

/// How often the oldest message is checked. If it blocks all later messages, a stall is reported after only one
/// interval.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const STALLED_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Monitors one queue, and never returns. `is_polled` says that the application polls instead of having a handler.
pub(super) async fn report_stalls(queue: &AssignedQueue, is_polled: bool) {
    let oldest_unfinished_offset = || queue.has_in_flight().then(|| queue.committable());
    loop {
        let Some(offset) = oldest_unfinished_offset() else {
            sleep(CHECK_INTERVAL).await;
            continue;
        };
        let since = Instant::now();
        // Watch this message until it is finished. Dropping the indicator in `problem` then resolves the report.
        let mut problem = None;
        loop {
            sleep(if problem.is_some() {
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
                let name = (*queue.queue).clone();
                let indicator = problem.get_or_insert_with(|| {
                    queue
                        .membership
                        .health
                        .indicator(ConsumerPart::Queue(name.clone()))
                });
                indicator.report_failure(&Error::Stalled {
                    queue: name,
                    offset,
                    reason: reason.to_owned(),
                });
            }
        }
    }
}

/// Whether the queue has nothing to hand out, and no room for more.
fn is_blocked(queue: &AssignedQueue) -> bool {
    let membership = &queue.membership;
    queue.with_buffer(|messages| {
        let is_full = messages.is_full(&membership.settings.limits)
            || messages.bytes() >= membership.budget.available();
        messages.waiting_count() == 0 && is_full
    })
}
