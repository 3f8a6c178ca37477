//! Reads a message's trace: the records of its sends and consumptions that clients write to a trace topic.

use minimq_client::admin::{MessageLookup, MessageTrace, read_traces};

use crate::connection::context::Context;
use crate::failure::Failure;
use crate::options::period::TimeRange;

pub const TRACE_TOPIC: &str = "RMQ_SYS_TRACE_TOPIC";
/// Default for the maximum number of trace messages that are read.
pub const MAX_TRACES: i32 = 64;

/// `topic` is the trace topic, and `id` is the message id assigned by the producer.
pub async fn trace_of(
    cx: &Context,
    topic: &str,
    id: &str,
    range: TimeRange,
    max: i32,
) -> Result<MessageTrace, Failure> {
    let lookup = MessageLookup {
        topic,
        key: id,
        max,
        begin_ms: range.begin_ms.unwrap_or(0),
        end_ms: range.end_ms.unwrap_or(i64::MAX),
    };
    let found = cx.admin.messages_by_key(lookup).await?;
    let bodies = found.iter().map(|message| {
        let body = String::from_utf8_lossy(message.body()).into_owned();
        // The sender (born host) of a trace message is the client that was traced.
        (body, message.born_host().ip().to_string())
    });
    let trace = read_traces(bodies, id);
    if trace.sends.is_empty() && trace.consumptions.is_empty() {
        // The text begins with RocketMQ's wording and result code for a query that finds nothing.
        return Err(Failure::NotFound(format!(
            "query message by key finished, but no message. (CODE: 208): topic {topic} holds no trace of {id}"
        )));
    }
    Ok(trace)
}
