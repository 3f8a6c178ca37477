//! Calls a push consumer's handler and its hooks. Enforces the timeout, and catches panics.

use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use minimq_protocol::body::{ConsumeMessageDirectlyResult, ConsumeMessageResult, MessageQueue};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tracing::Instrument;

use super::membership::Membership;
use super::outcome::{Outcome, Outcomes};
use super::watched::HookScope;
use crate::message::delivery::Delivery;
use crate::observing::hooks::HandlerEnd;
use crate::system::panics::panic_text;

/// How long to wait for a cancelled handler, which normally ends at its next `await`. A handler that takes longer is
/// blocking its thread, and the consumer stops without waiting for it.
pub(super) const CANCEL_TIMEOUT: Duration = Duration::from_secs(1);

/// A handler that holds its thread for this long also holds up the client's heartbeats and probes, so that brokers seem
/// to hang and take messages back.
const BLOCKING_TIME: Duration = Duration::from_secs(3);

/// The type-erased form of all handlers: single-message, batched and ordered.
pub(super) type HandlerFn =
    Box<dyn Fn(Vec<Delivery>) -> BoxFuture<'static, Outcomes> + Send + Sync>;

pub(super) struct Handler {
    pub(super) membership: Arc<Membership>,
    function: HandlerFn,
    /// Limits the number of concurrent handler calls.
    pub(super) permits: Arc<Semaphore>,
}

pub(super) struct HandlerResult {
    pub(super) outcomes: Outcomes,
    pub(super) end: HandlerEnd,
    pub(super) elapsed: Duration,
}

async fn warn_if_blocking(mut handling: BoxFuture<'static, Outcomes>) -> Outcomes {
    poll_fn(|cx| {
        let started = std::time::Instant::now();
        let polled = handling.as_mut().poll(cx);
        let time = started.elapsed();
        if time >= BLOCKING_TIME {
            tracing::warn!(
                "a handler has blocked a thread of the runtime for {time:?}, which can cause timeouts and duplicates: \
                 move such work into tokio::task::spawn_blocking"
            );
        }
        polled
    })
    .await
}

impl Handler {
    pub(super) fn new(membership: Arc<Membership>, function: HandlerFn) -> Arc<Self> {
        let permits = Arc::new(Semaphore::new(membership.settings.concurrency));
        Arc::new(Self {
            membership,
            function,
            permits,
        })
    }

    pub(super) async fn acquire_permit(&self) -> OwnedSemaphorePermit {
        self.permits
            .clone()
            .acquire_owned()
            .await
            .expect("the semaphore is never closed")
    }

    /// Waits until no call runs. None starts until the permit is dropped.
    pub(super) async fn acquire_all_permits(&self) -> OwnedSemaphorePermit {
        self.permits
            .clone()
            .acquire_many_owned(self.membership.settings.concurrency as u32)
            .await
            .expect("the semaphore is never closed")
    }

    /// If the handler times out or panics, all its messages are retried.
    pub(super) async fn call(
        &self,
        queue: &MessageQueue,
        deliveries: &[Delivery],
    ) -> HandlerResult {
        let Membership {
            group,
            settings,
            stats,
            ..
        } = &*self.membership;
        let started = Instant::now();
        let hook_scope = HookScope::begin(&self.membership, queue, deliveries);
        let retry_all = |why: String| {
            deliveries
                .iter()
                .for_each(|delivery| delivery.explain(&why));
            Outcomes::All(if settings.is_ordered {
                Outcome::RetryAfter(settings.suspend_time)
            } else {
                Outcome::Retry
            })
        };
        let (outcomes, end) = match self
            .run(deliveries.to_vec())
            .instrument(hook_scope.span())
            .await
        {
            Ok(Some(outcomes)) => {
                let is_done =
                    (0..deliveries.len()).all(|index| outcomes.get(index) == Outcome::Done);
                (
                    outcomes,
                    if is_done {
                        HandlerEnd::Done
                    } else {
                        HandlerEnd::Failed
                    },
                )
            }
            Ok(None) => {
                let timeout = settings.handler_timeout();
                tracing::warn!(%queue, group, "the handler took longer than {timeout:?} and was stopped");
                (
                    retry_all(format!("the handler took longer than {timeout:?}")),
                    HandlerEnd::TimedOut,
                )
            }
            Err(panic) => {
                tracing::error!(%queue, group, %panic, "the handler panicked");
                (
                    retry_all(format!("the handler panicked: {panic}")),
                    HandlerEnd::Panicked,
                )
            }
        };
        hook_scope.end(end);
        let elapsed = started.elapsed();
        stats.totals.record_handler_time(elapsed);
        HandlerResult {
            outcomes,
            end,
            elapsed,
        }
    }

    /// Returns `Ok(None)` if the handler timed out, and `Err` with the panic message if it panicked.
    async fn run(&self, deliveries: Vec<Delivery>) -> Result<Option<Outcomes>, String> {
        let timeout = self.membership.settings.handler_timeout();
        // Create and drop the handler's future inside `catch_unwind`, because both steps can panic too.
        let running = async {
            tokio::time::timeout(timeout, warn_if_blocking((self.function)(deliveries)))
                .await
                .ok()
        };
        AssertUnwindSafe(running)
            .catch_unwind()
            .await
            .map_err(|panic| panic_text(&*panic))
    }

    /// Calls the handler with one message sent by an admin tool (`CONSUME_MESSAGE_DIRECTLY`). No offset is affected.
    pub(super) async fn consume_directly(
        &self,
        delivery: Delivery,
    ) -> ConsumeMessageDirectlyResult {
        let _permit = self.acquire_permit().await;
        let started = Instant::now();
        let (result, remark) = match self.run(vec![delivery]).await {
            Ok(Some(outcomes)) if outcomes.get(0) == Outcome::Done => {
                (ConsumeMessageResult::Success, None)
            }
            Ok(_) => (ConsumeMessageResult::Later, None),
            Err(panic) => (ConsumeMessageResult::ThrowException, Some(panic)),
        };
        ConsumeMessageDirectlyResult {
            auto_commit: true,
            consume_result: Some(result),
            order: self.membership.settings.is_ordered,
            remark,
            spent_time_mills: i64::try_from(started.elapsed().as_millis()).unwrap_or(i64::MAX),
        }
    }
}
