//! Calls the application's handler: between the hooks, within its time limit, and safe from its panics.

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
use super::watched::Watched;
use crate::Delivery;
use crate::hooks::HandlerEnd;
use crate::panics::panic_text;

/// A cancelled handler ends at its next `await`. One that takes longer than this blocks its thread, and a stop returns without it.
pub(super) const CANCEL_TIMEOUT: Duration = Duration::from_secs(1);

/// Every kind of handler has this form inside.
pub(super) type HandlerFn =
    Box<dyn Fn(Vec<Delivery>) -> BoxFuture<'static, Outcomes> + Send + Sync>;

pub(super) struct Handler {
    pub(super) membership: Arc<Membership>,
    function: HandlerFn,
    /// One for each call that may run.
    pub(super) permits: Arc<Semaphore>,
}

/// What came of a call.
pub(super) struct Handled {
    pub(super) outcomes: Outcomes,
    pub(super) end: HandlerEnd,
    pub(super) took: Duration,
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

    pub(super) async fn permit(&self) -> OwnedSemaphorePermit {
        self.permits
            .clone()
            .acquire_owned()
            .await
            .expect("the semaphore is never closed")
    }

    pub(super) async fn call(&self, queue: &MessageQueue, deliveries: &[Delivery]) -> Handled {
        let Membership {
            group,
            settings,
            stats,
            ..
        } = &*self.membership;
        let begun = Instant::now();
        let watched = Watched::begin(&self.membership, queue, deliveries);
        let retry = |why: String| {
            deliveries
                .iter()
                .for_each(|delivery| delivery.explain(&why));
            Outcomes::All(if settings.is_ordered {
                Outcome::retry_after(settings.suspend)
            } else {
                Outcome::Retry
            })
        };
        let (outcomes, end) = match self
            .run(deliveries.to_vec())
            .instrument(watched.span())
            .await
        {
            Ok(Some(outcomes)) => {
                let is_done =
                    (0..deliveries.len()).all(|index| outcomes.of(index) == Outcome::Done);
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
                let time = settings.handler_timeout();
                tracing::warn!(%queue, group, "the handler took longer than {time:?} and was stopped; the message is delivered again");
                (
                    retry(format!("the handler took longer than {time:?}")),
                    HandlerEnd::TimedOut,
                )
            }
            Err(panic) => {
                tracing::error!(%queue, group, %panic, "the handler panicked; the message is delivered again");
                (
                    retry(format!("the handler panicked: {panic}")),
                    HandlerEnd::Panicked,
                )
            }
        };
        watched.end(end);
        let took = begun.elapsed();
        stats.totals.handler_took(took);
        Handled {
            outcomes,
            end,
            took,
        }
    }

    /// Returns `None` after the time limit, and a panic as its text.
    async fn run(&self, deliveries: Vec<Delivery>) -> Result<Option<Outcomes>, String> {
        let time = self.membership.settings.handler_timeout();
        // The handler's future is made and dropped inside of this one, because both can panic too.
        let running = async {
            tokio::time::timeout(time, (self.function)(deliveries))
                .await
                .ok()
        };
        AssertUnwindSafe(running)
            .catch_unwind()
            .await
            .map_err(|panic| panic_text(&*panic))
    }

    /// Calls the handler with one message that does not belong to a queue, on behalf of a tool.
    pub(super) async fn call_for_tool(&self, delivery: Delivery) -> ConsumeMessageDirectlyResult {
        let _permit = self.permit().await;
        let begun = Instant::now();
        let (result, remark) = match self.run(vec![delivery]).await {
            Ok(Some(outcomes)) if outcomes.of(0) == Outcome::Done => {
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
            spent_time_mills: i64::try_from(begun.elapsed().as_millis()).unwrap_or(i64::MAX),
        }
    }
}
