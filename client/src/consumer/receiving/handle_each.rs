//! The dispatch loop of a push consumer in receive mode. It requests as many messages as its free handlers can take,
//! and settles each according to the handler's outcome.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use minimq_protocol::delay_level::DelayLevels;
use tokio::sync::OwnedSemaphorePermit;

use super::inbox::Inbox;
use super::receipt::{Settler, is_transient};
use super::taken::Taken;
use crate::Delivery;
use crate::consumer::handler::Handler;
use crate::consumer::membership::Membership;
use crate::consumer::outcome::Outcome;
use crate::consumer::settings::MAX_INVISIBLE;
use crate::error::Error;

/// A handler call keeps its permit while its messages are settled, so that unsettled messages do not pile up. After
/// this time it releases the permit anyway, so that one slow broker does not block the messages of other brokers.
const SLOW_BROKER_TIMEOUT: Duration = Duration::from_secs(1);

pub(in crate::consumer) async fn handle_each(inbox: Arc<Inbox>, handler: Arc<Handler>) {
    let Membership {
        settings,
        budget,
        suspended,
        ..
    } = inbox.membership();
    // Count this loop as a running handler, so that a shutdown keeps waiting while the loop can still start a call.
    let _running = inbox.handlers.token();
    let mut suspended = suspended.subscribe();
    loop {
        // Wait for a free handler.
        drop(handler.acquire_permit().await);
        budget.wait_for_room().await;
        _ = suspended.wait_for(|is_suspended| !is_suspended).await;
        let free_handlers = handler.permits.available_permits().max(1);
        let max = (free_handlers * settings.handler_batch).min(settings.pull_batch() as usize);
        let received = tokio::select! {
            received = inbox.receive(max, Duration::MAX) => received,
            _ = suspended.changed() => continue,
        };
        let mut messages = match received {
            Ok(messages) => messages.into_iter(),
            Err(Error::Closed) => return,
            // The inbox has reported the error, and backs off before its next request.
            Err(_) => continue,
        };
        while messages.len() > 0 {
            let permit = handler.acquire_permit().await;
            let batch = messages.by_ref().take(settings.handler_batch).collect();
            inbox.handlers.spawn(handle(
                inbox.settler.clone(),
                handler.clone(),
                batch,
                permit,
            ));
        }
    }
}

async fn handle(
    settler: Arc<Settler>,
    handler: Arc<Handler>,
    messages: Vec<Taken>,
    permit: OwnedSemaphorePermit,
) {
    let deliveries: Vec<_> = messages
        .iter()
        .map(|message| Delivery::clone(message))
        .collect();
    let handled = tokio::select! {
        biased;
        // The shutdown has stopped waiting for handlers. The broker takes the messages back when this consumer leaves
        // its group.
        () = settler.drained.cancelled() => return,
        handled = handler.call(messages[0].queue(), &deliveries) => handled,
    };
    let indexed_messages = messages.iter().enumerate();
    let mut settling =
        join_all(indexed_messages.map(|(index, message)| {
            settle(&settler.membership, message, handled.outcomes.get(index))
        }));
    if tokio::time::timeout(SLOW_BROKER_TIMEOUT, &mut settling)
        .await
        .is_err()
    {
        drop(permit);
        settling.await;
    }
}

/// If settling fails for good, a lost commit is reported, and the broker redelivers the message.
async fn settle(membership: &Membership, message: &Taken, outcome: Outcome) {
    loop {
        let settled = match outcome {
            Outcome::Done => message.ack().await,
            Outcome::Retry => message.retry().await,
            Outcome::RetryAtLevel(level) => {
                // `level` is either a delay that `Outcome::retry_after` has encoded, or an ordinary delay level.
                let delay = outcome
                    .delay()
                    .unwrap_or_else(|| default_delay_of_level(level));
                message.retry_after(delay.min(MAX_INVISIBLE)).await
            }
            Outcome::Reject => message.reject().await,
        };
        match settled {
            // Retry a transient error. Giving up would strand the message: the broker keeps extending its invisible
            // time, so no other consumer would get it.
            Err(error) if is_transient(&error) && !membership.stopping.is_cancelled() => {}
            Err(error) => {
                return membership.health.report_lost_commit(
                    message.queue(),
                    message.queue_offset(),
                    error,
                );
            }
            Ok(()) => return,
        }
    }
}

fn default_delay_of_level(level: i32) -> Duration {
    let levels = DelayLevels::default();
    Duration::from_millis(
        levels
            .delay_ms(level.clamp(1, levels.max_level()))
            .unwrap_or(0) as u64,
    )
}
