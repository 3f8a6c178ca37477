//! The dispatch loop of a push consumer in receive mode (RocketMQ's POP). It requests as many messages as there are
//! free handlers, and *settles* each message by the handler's outcome: acknowledges, retries or rejects it.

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

/// A handler call keeps its permit while its messages are settled, so that the consumer does not outrun the broker.
/// After this time the permit is released, so that other brokers' messages can be handled.
const SLOW_BROKER_TIMEOUT: Duration = Duration::from_secs(1);

pub(in crate::consumer) async fn handle_each(inbox: Arc<Inbox>, handler: Arc<Handler>) {
    let Membership {
        settings,
        budget,
        suspended,
        ..
    } = inbox.membership();
    // Count this loop as a running handler, so that a stop keeps waiting while the loop can still start a call.
    let _running = inbox.handlers.token();
    let mut suspended = suspended.subscribe();
    loop {
        // Request messages only when a handler is free, the memory budget has room, and the consumer is not suspended.
        drop(handler.permit().await);
        budget.wait_for_room().await;
        _ = suspended.wait_for(|is_suspended| !is_suspended).await;
        let max = (handler.permits.available_permits().max(1) * settings.handler_batch)
            .min(settings.pull_batch() as usize);
        let received = tokio::select! {
            received = inbox.receive(max, Duration::MAX) => received,
            _ = suspended.changed() => continue,
        };
        let mut messages = match received {
            Ok(messages) => messages.into_iter(),
            Err(Error::Closed) => return,
            // The inbox reports errors, and pauses after them.
            Err(_) => continue,
        };
        while messages.len() > 0 {
            let permit = handler.permit().await;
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

/// Calls the handler with one batch, and settles its messages.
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
        // A stop has given up waiting for handlers. The broker takes the messages back when this member leaves.
        () = settler.drained.cancelled() => return,
        handled = handler.call(messages[0].queue(), &deliveries) => handled,
    };
    let outcomes = messages.iter().enumerate();
    let mut settling =
        join_all(outcomes.map(|(index, message)| {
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

/// Sends a message's outcome to its broker. A final failure means a redelivery, and is reported as a lost commit.
async fn settle(membership: &Membership, message: &Taken, outcome: Outcome) {
    loop {
        let settled = match outcome {
            Outcome::Done => message.ack().await,
            Outcome::Retry => message.retry().await,
            Outcome::RetryAtLevel(level) => {
                // `delay` is `Some` if the level encodes a custom delay from `Outcome::retry_after`.
                let delay = outcome.delay().unwrap_or_else(|| delay_of(level));
                message.retry_after(delay.min(MAX_INVISIBLE)).await
            }
            Outcome::Reject => message.reject().await,
        };
        match settled {
            // Keep trying: the broker keeps extending the message's invisible time, so no other member gets it.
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

fn delay_of(level: i32) -> Duration {
    let levels = DelayLevels::default();
    Duration::from_millis(
        levels
            .delay_ms(level.clamp(1, levels.max_level()))
            .unwrap_or(0) as u64,
    )
}
