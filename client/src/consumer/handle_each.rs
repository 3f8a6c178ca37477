//! A push consumer that receives: it asks for as many messages as it has free handlers, and settles each by its outcome.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use minimq_protocol::delay_level::DelayLevels;

use super::concurrent::call;
use super::engine::{Engine, Handler, Mode};
use super::inbox::may_pass;
use super::outcome::{OrderedOutcome, Outcome, Outcomes};
use super::taken::{Change, LONGEST, Taken};
use crate::Delivery;

const AFTER_ERROR: Duration = Duration::from_millis(200);

pub(super) async fn work(engine: Arc<Engine>) {
    let (handler, batch) = (handler_of(&engine), engine.settings.handler_batch);
    let mut last_error = None;
    loop {
        let resumed = engine.resumed.notified();
        if engine.is_suspended() {
            resumed.await;
            continue;
        }
        drop(engine.permits.acquire().await);
        let most = (engine.permits.available_permits().max(1) * batch)
            .min(engine.settings.pull_batch() as usize);
        let mut messages = match engine.receive(most, engine.settings.pull_hold).await {
            Ok(messages) => messages.into_iter().peekable(),
            Err(error) => {
                let text = error.to_string();
                if last_error.replace(text.clone()) != Some(text) {
                    tracing::warn!(group = engine.group, %error, "receiving failed; retrying");
                }
                tokio::time::sleep(AFTER_ERROR).await;
                continue;
            }
        };
        while messages.peek().is_some() {
            let permit = engine.permits.clone().acquire_owned().await;
            let handling = handle(
                engine.clone(),
                handler.clone(),
                messages.by_ref().take(batch).collect(),
            );
            engine.tasks.spawn(async move {
                handling.await;
                drop(permit);
            });
        }
    }
}

/// The broker keeps the order, so an ordered handler is called like any other.
fn handler_of(engine: &Engine) -> Handler {
    let (ordered, pause) = match &engine.mode {
        Mode::Concurrent(handler) => return handler.clone(),
        Mode::Ordered(handler) => (handler.clone(), engine.settings.suspend),
        Mode::Polled => unreachable!("a receiver has no handler"),
    };
    Arc::new(move |mut deliveries: Vec<Delivery>| {
        let handling = ordered(deliveries.swap_remove(0));
        Box::pin(async move {
            Outcomes::All(match handling.await {
                OrderedOutcome::Done => Outcome::Done,
                rejected if rejected == OrderedOutcome::reject() => Outcome::Reject,
                OrderedOutcome::Suspend => Outcome::retry_after(pause),
                OrderedOutcome::SuspendFor(pause) => Outcome::retry_after(pause),
            })
        })
    })
}

fn change_for(outcome: Outcome) -> Option<Change> {
    let of_level = |level: i32| {
        let levels = DelayLevels::default();
        Duration::from_millis(
            levels
                .delay_ms(level.clamp(1, levels.max_level()))
                .unwrap_or(0) as u64,
        )
    };
    Some(match outcome {
        Outcome::Done => return None,
        Outcome::Retry => Change::Retry(None),
        Outcome::RetryAtLevel(level) => Change::Retry(Some(
            outcome
                .delay()
                .unwrap_or_else(|| of_level(level))
                .min(LONGEST),
        )),
        Outcome::Reject => Change::Reject,
    })
}

async fn handle(engine: Arc<Engine>, handler: Handler, messages: Vec<Taken>) {
    let deliveries = messages.iter().map(|one| Delivery::clone(one)).collect();
    let (outcomes, ..) = call(&engine, messages[0].queue(), &handler, deliveries).await;
    let engine = &engine;
    let settling = messages
        .iter()
        .enumerate()
        .map(|(at, message)| (message, change_for(outcomes.of(at))));
    join_all(settling.map(|(message, change)| async move {
        loop {
            let settled = match change {
                Some(change) => message.change(change).await,
                None => message.ack().await,
            };
            match settled {
                // While the broker renews the message, nobody else gets it.
                Err(error) if may_pass(&error) && !engine.stopping.is_cancelled() => {}
                Err(error) => break tracing::warn!(id = message.id(), group = engine.group, %error, "a message may come again"),
                Ok(()) => break,
            }
        }
    }))
    .await;
}
