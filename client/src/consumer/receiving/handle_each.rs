//! The dispatch loop of a push consumer in receive mode. It requests as many messages as its free handlers can take,
//! and settles each according to the handler's outcome.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::inbox::{Demand, Inbox};
use super::receipt::{Settler, VisibilityChange};
use super::taken::Taken;
use crate::consumer::handler::{Handler, HandlerResult};
use crate::consumer::membership::Membership;
use crate::consumer::outcome::Outcome;
use crate::consumer::settings::MAX_INVISIBLE;
use crate::error::Error;
use crate::message::delivery::Delivery;
use crate::observing::hooks::HandlerEnd;

/// The failures of this many handler calls are reported in the background. Further calls keep their permits during
/// their reports, so that failures do not pile up.
const MAX_REPORTING_CALLS: usize = 256;
/// After this time a call releases its permit anyway, so that one slow broker does not block the messages of others.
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
    let reporting = Arc::new(Semaphore::new(MAX_REPORTING_CALLS));
    let spawn_call = |batch, permit| {
        let (settler, handler) = (inbox.settler.clone(), handler.clone());
        inbox
            .handlers
            .spawn(handle(settler, handler, batch, permit, reporting.clone()));
    };
    loop {
        // Wait for a free handler.
        drop(handler.acquire_permit().await);
        budget.wait_for_room().await;
        _ = suspended.wait_for(|is_suspended| !is_suspended).await;
        let free_handlers = handler.permits.available_permits().max(1);
        let demand = Demand {
            now: (free_handlers * settings.handler_batch).min(settings.pull_batch() as usize),
            width: settings.concurrency * settings.handler_batch,
        };
        let received = tokio::select! {
            received = inbox.receive(demand, Duration::MAX) => received,
            _ = suspended.changed() => continue,
        };
        let mut messages = match received {
            Ok(messages) => messages,
            Err(Error::Closed | Error::RuntimeEnded) => return,
            // The inbox has reported the error, and backs off before its next request.
            Err(_) => continue,
        };
        if let Some(trial) = messages.pop_if(|message| message.is_trial) {
            let permit = handler.acquire_all_permits().await;
            inbox.confirm_finished().await;
            spawn_call(vec![Box::pin(trial.begin_trial()).await], permit);
            drop(handler.acquire_permit().await);
            inbox.confirm_finished().await;
        }
        let mut messages = messages.into_iter();
        while messages.len() > 0 {
            let permit = handler.acquire_permit().await;
            spawn_call(
                messages.by_ref().take(settings.handler_batch).collect(),
                permit,
            );
        }
    }
}

async fn handle(
    settler: Arc<Settler>,
    handler: Arc<Handler>,
    mut messages: Vec<Taken>,
    permit: OwnedSemaphorePermit,
    reporting: Arc<Semaphore>,
) {
    let is_trial = messages[0].is_trial;
    messages.iter_mut().for_each(Taken::mark_seen);
    let Some(handled) = call(&settler, &handler, &messages).await else {
        return;
    };
    // Any message of a batch may be the cause, so only a call for each shows which one has failed.
    if messages.len() > 1 && matches!(handled.end, HandlerEnd::Panicked | HandlerEnd::TimedOut) {
        for message in messages {
            let Some(handled) = call(&settler, &handler, std::slice::from_ref(&message)).await
            else {
                return;
            };
            match handled.outcomes.get(0) {
                Outcome::Done => message.finish(),
                failure => Box::pin(report_failure(&settler, message, failure)).await,
            }
        }
        return;
    }
    let mut failures = Vec::new();
    for (index, message) in messages.into_iter().enumerate() {
        match handled.outcomes.get(index) {
            Outcome::Done => message.finish(),
            failure => failures.push(report_failure(&settler, message, failure)),
        }
    }
    if failures.is_empty() {
        return;
    }
    let mut settling = join_all(failures);
    // The next job must not begin before the broker knows how a trial has ended.
    let background = (!is_trial).then(|| reporting.try_acquire().ok()).flatten();
    if background.is_some()
        || tokio::time::timeout(SLOW_BROKER_TIMEOUT, &mut settling)
            .await
            .is_err()
    {
        drop(permit);
        settling.await;
    }
}

/// `None` if the shutdown has stopped waiting for handlers. The broker takes the messages back when this consumer
/// leaves its group.
async fn call(settler: &Settler, handler: &Handler, messages: &[Taken]) -> Option<HandlerResult> {
    let deliveries: Vec<_> = messages
        .iter()
        .map(|message| Delivery::clone(message))
        .collect();
    tokio::select! {
        biased;
        () = settler.drained.cancelled() => None,
        handled = handler.call(messages[0].queue(), &deliveries) => Some(handled),
    }
}

async fn report_failure(settler: &Settler, message: Taken, failure: Outcome) {
    message.record_pace();
    let change = match failure.chosen_delay() {
        _ if failure == Outcome::Reject => VisibilityChange::Reject,
        Some(delay) => VisibilityChange::RetryAfter(delay.min(MAX_INVISIBLE)),
        None => VisibilityChange::Retry,
    };
    settler
        .settle_or_report(message.receipt(), || message.change(change))
        .await;
}
