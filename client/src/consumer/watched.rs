//! Calls hooks before and after a handler.

use minimq_protocol::body::MessageQueue;
use tokio::time::Instant;
use tracing::Span;

use super::membership::Membership;
use crate::Delivery;
use crate::clock::now_ms;
use crate::hooks::{Consuming, HandlerEnd};
use crate::panics::contain;

/// A call of the handler. `None` if there are no hooks.
pub(super) struct Watched<'a>(Option<Run<'a>>);

struct Run<'a> {
    membership: &'a Membership,
    queue: &'a MessageQueue,
    deliveries: Vec<Delivery>,
    id: String,
    begun: Instant,
    span: Option<Span>,
}

impl<'a> Watched<'a> {
    /// Calls the hooks before the handler.
    pub(super) fn begin(
        membership: &'a Membership,
        queue: &'a MessageQueue,
        deliveries: &[Delivery],
    ) -> Self {
        deliveries.iter().for_each(|one| one.failure().clear());
        if membership.settings.hooks.is_empty() {
            return Self(None);
        }
        let mut run = Run {
            membership,
            queue,
            deliveries: deliveries.to_vec(),
            id: membership.core.unique_keys.next(now_ms()),
            begun: Instant::now(),
            span: None,
        };
        for hook in &membership.settings.hooks {
            _ = contain("ConsumeHook::before", || hook.before(&run.consuming()));
        }
        run.span =
            membership.settings.hooks.iter().find_map(|hook| {
                contain("ConsumeHook::span", || hook.span(&run.consuming())).ok()?
            });
        Self(Some(run))
    }

    /// The span in which the handler runs.
    pub(super) fn span(&self) -> Span {
        self.0
            .as_ref()
            .and_then(|run| run.span.clone())
            .unwrap_or_else(Span::none)
    }

    /// Calls the hooks after the handler.
    pub(super) fn end(self, end: HandlerEnd) {
        let Some(run) = self.0 else { return };
        if let Some(span) = &run.span {
            record_failure(span, end);
        }
        let elapsed = run.begun.elapsed();
        for hook in &run.membership.settings.hooks {
            _ = contain("ConsumeHook::after", || {
                hook.after(&run.consuming(), end, elapsed)
            });
        }
    }
}

/// Fills the fields by which OpenTelemetry knows a failure, if the span has them.
fn record_failure(span: &Span, end: HandlerEnd) {
    let kind = match end {
        HandlerEnd::Done => return,
        HandlerEnd::Failed => "failed",
        HandlerEnd::TimedOut => "timed_out",
        HandlerEnd::Panicked => "panicked",
    };
    span.record("error.type", kind);
    span.record("otel.status_code", "error");
}

impl Run<'_> {
    fn consuming(&self) -> Consuming<'_> {
        Consuming {
            group: &self.membership.group,
            queue: self.queue,
            id: &self.id,
            deliveries: &self.deliveries,
        }
    }
}
