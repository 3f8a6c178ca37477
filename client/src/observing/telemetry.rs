//! Propagates an OpenTelemetry trace from a producer to the consumer's message handler, in the message properties
//! `traceparent` and `tracestate` of [W3C Trace Context](https://www.w3.org/TR/trace-context/). The application must
//! install the `tracing-opentelemetry` layer.

use minimq_protocol::message::properties::name;
use opentelemetry::Context;
use opentelemetry::trace::{SpanContext, SpanId, TraceContextExt, TraceFlags, TraceId};
use tracing::Span;
use tracing::field::Empty;
use tracing_opentelemetry::OpenTelemetrySpanExt;

use crate::message::Message;
use crate::message::delivery::Delivery;
use crate::observing::hooks::{ConsumeHook, Consuming, SendHook};

const TRACEPARENT: &str = "traceparent";
const TRACESTATE: &str = "tracestate";

/// A hook for producers and push consumers. Messages get the context of the span in which they are sent, and handlers
/// run in a child of that span. A handler of several messages runs in a span that links to each message's span.
///
/// If a handler does not succeed, its span's `error.type` is `failed`, `timed_out` or `panicked`.
#[derive(Debug, Clone, Copy, Default)]
pub struct TraceContext;

impl SendHook for TraceContext {
    fn properties(&self, _message: &Message) -> Vec<(String, String)> {
        let context = Span::current().context();
        let span_context = context.span().span_context().clone();
        let parent = format!(
            "00-{}-{}-{:02x}",
            span_context.trace_id(),
            span_context.span_id(),
            span_context.trace_flags().to_u8()
        );
        let properties = [
            (TRACEPARENT, parent),
            (TRACESTATE, span_context.trace_state().header()),
        ]
        .into_iter();
        let properties =
            properties.filter(|(_, value)| span_context.is_valid() && !value.is_empty());
        properties
            .map(|(name, value)| (name.to_owned(), value))
            .collect()
    }
}

impl ConsumeHook for TraceContext {
    fn span(&self, consuming: &Consuming<'_>) -> Option<Span> {
        let span = match consuming.deliveries {
            [message] => span_of(message),
            all => {
                let span = new_span(all.first()?, all);
                span.record("messaging.batch.message_count", all.len() as i64);
                all.iter()
                    .filter_map(producer_span_context)
                    .for_each(|context| span.add_link(context));
                span
            }
        };
        Some(span)
    }
}

/// Creates a span for processing a message, as a child of the span in which the message was sent. Use it with consumers
/// that the application polls, where no hook runs.
pub fn span_of(message: &Delivery) -> Span {
    let span = new_span(message, &[]);
    span.record("messaging.message.id", message.id());
    span.record("messaging.rocketmq.message.tag", message.tag());
    span.record("messaging.rocketmq.message.group", message.message_group());
    let number = |name| message.property(name)?.parse::<i64>().ok();
    span.record(
        "messaging.rocketmq.message.delay_time_level",
        number(name::DELAY),
    );
    span.record(
        "messaging.rocketmq.message.delivery_timestamp",
        number(name::TIMER_DELIVER_MS).or_else(|| number(name::TIMER_OUT_MS)),
    );
    if let Some(parent) = producer_span_context(message) {
        // This fails only if OpenTelemetry does not record the span.
        let _ = span.set_parent(Context::new().with_remote_span_context(parent));
    }
    span
}

/// Creates a `process` span whose fields follow OpenTelemetry's conventions for messaging. `batch` is empty for a
/// single message; otherwise `message` is the first of the batch.
fn new_span(message: &Delivery, batch: &[Delivery]) -> Span {
    // Name the topic only if all messages share it. A batch of retries may have several topics.
    let topic =
        Some(message.topic()).filter(|topic| batch.iter().all(|other| other.topic() == *topic));
    let recipient = message.recipient();
    let broker = message.record().store_host();
    tracing::info_span!(
        parent: None,
        "process",
        otel.name = topic.map(|topic| format!("process {topic}")),
        otel.kind = "consumer",
        otel.status_code = Empty,
        "error.type" = Empty,
        server.address = %broker.ip(),
        server.port = i64::from(broker.port()),
        messaging.system = "rocketmq",
        messaging.operation.name = "process",
        "messaging.operation.type" = "process",
        messaging.destination.name = topic,
        messaging.consumer.group.name = recipient.map(|recipient| recipient.group.as_str()),
        messaging.rocketmq.namespace = recipient.map_or("", |recipient| recipient.namespace.as_str()),
        messaging.batch.message_count = Empty,
        messaging.message.id = Empty,
        messaging.rocketmq.message.tag = Empty,
        messaging.rocketmq.message.group = Empty,
        messaging.rocketmq.message.delay_time_level = Empty,
        messaging.rocketmq.message.delivery_timestamp = Empty,
    )
}

fn producer_span_context(message: &Delivery) -> Option<SpanContext> {
    parse(
        message.property(TRACEPARENT)?,
        message.property(TRACESTATE).unwrap_or_default(),
    )
}

/// `None` if `traceparent` is malformed; the handler then begins a new trace.
fn parse(parent: &str, state: &str) -> Option<SpanContext> {
    let mut parts = parent.trim().split('-');
    let mut next_hex_part = |len| {
        parts.next().filter(|part| {
            part.len() == len
                && part
                    .bytes()
                    .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
        })
    };
    let (version, trace, span, flags) = (
        next_hex_part(2)?,
        next_hex_part(32)?,
        next_hex_part(16)?,
        next_hex_part(2)?,
    );
    // Version `ff` is invalid. Version `00` has exactly four parts, and later versions may have more.
    let is_valid_for_version = version != "ff" && (version != "00" || parts.next().is_none());
    let flags = TraceFlags::new(u8::from_str_radix(flags, 16).ok()?);
    let is_remote = true;
    let context = SpanContext::new(
        TraceId::from_hex(trace).ok()?,
        SpanId::from_hex(span).ok()?,
        flags,
        is_remote,
        state.parse().unwrap_or_default(),
    );
    (is_valid_for_version && context.is_valid()).then_some(context)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_right_parent_is_taken() {
        let (trace, span) = ("1f".repeat(16), "2e".repeat(8));
        let context = parse(&format!("00-{trace}-{span}-01"), "a=b").unwrap();
        assert!(
            context.is_sampled()
                && context.span_id().to_string() == span
                && context.trace_state().get("a") == Some("b")
        );
        assert!(parse(&format!("01-{trace}-{span}-00-more"), "not a state").is_some());
        for wrong in [
            format!("00-{trace}-{span}-01-more"),
            format!("ff-{trace}-{span}-01"),
            format!("00-{trace}-{}-01", "0".repeat(16)),
            format!("00-{trace}-{span}"),
            "ü".into(),
        ] {
            assert_eq!(parse(&wrong, ""), None, "{wrong}");
        }
    }
}
