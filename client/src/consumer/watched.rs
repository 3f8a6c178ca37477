//! Runs the application's `ConsumeHook`s around each call of a handler, and provides the call's tracing span.

use minimq_protocol::body::MessageQueue;
use tokio::time::Instant;
use tracing::Span;

use super::membership::Membership;
use crate::message::delivery::Delivery;
use crate::observing::hooks::{Consuming, HandlerEnd};
use crate::system::clock::now_ms;
use crate::system::panics::catch_panic;

/// Lasts for one handler call, from the `before` hooks to the `after` hooks. Holds `None` if there are no hooks.
pub(super) struct HookScope<'a>(Option<HandlerCall<'a>>);

struct HandlerCall<'a> {
    membership: &'a Membership,
    queue: &'a MessageQueue,
    deliveries: Vec<Delivery>,
    call_id: String,
    started: Instant,
    span: Option<Span>,
}

impl<'a> HookScope<'a> {
    /// Also clears the errors that earlier attempts recorded in the messages.
    pub(super) fn begin(
        membership: &'a Membership,
        queue: &'a MessageQueue,
        deliveries: &[Delivery],
    ) -> Self {
        deliveries
            .iter()
            .for_each(|delivery| delivery.failure().clear());
        if membership.settings.hooks.is_empty() {
            return Self(None);
        }
        let mut call = HandlerCall {
            membership,
            queue,
            deliveries: deliveries.to_vec(),
            call_id: membership.core.unique_keys.next(now_ms()),
            started: Instant::now(),
            span: None,
        };
        for hook in &membership.settings.hooks {
            _ = catch_panic("ConsumeHook::before", || hook.before(&call.hook_context()));
        }
        call.span = membership.settings.hooks.iter().find_map(|hook| {
            catch_panic("ConsumeHook::span", || hook.span(&call.hook_context())).ok()?
        });
        Self(Some(call))
    }

    pub(super) fn span(&self) -> Span {
        self.0
            .as_ref()
            .and_then(|call| call.span.clone())
            .unwrap_or_else(Span::none)
    }

    pub(super) fn end(self, end: HandlerEnd) {
        let Some(call) = self.0 else { return };
        if let Some(span) = &call.span {
            record_failure(span, end);
        }
        let elapsed = call.started.elapsed();
        for hook in &call.membership.settings.hooks {
            _ = catch_panic("ConsumeHook::after", || {
                hook.after(&call.hook_context(), end, elapsed)
            });
        }
    }
}

/// Sets OpenTelemetry's error fields, if the span declares them.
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

impl HandlerCall<'_> {
    fn hook_context(&self) -> Consuming<'_> {
        Consuming {
            group: &self.membership.group,
            queue: self.queue,
            id: &self.call_id,
            deliveries: &self.deliveries,
        }
    }
}
