//! The trace of a message.

use minimq_client::admin::MessageTrace;

use crate::context::Context;
use crate::failure::Failure;

pub(crate) const TRACE_TOPIC: &str = "RMQ_SYS_TRACE_TOPIC";

/// The trace of the message with this id of its producer. `topic` holds the traces.
pub(crate) async fn trace_of(cx: &Context, topic: &str, id: &str) -> Result<MessageTrace, Failure> {
    let trace = cx.admin.message_trace(topic, id).await?;
    if trace.sends.is_empty() && trace.consumptions.is_empty() {
        return Err(Failure::NotFound(format!(
            "query message by key finished, but no message. (CODE: 208): topic {topic} holds no trace of {id}"
        )));
    }
    Ok(trace)
}
