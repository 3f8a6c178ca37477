//! Reads the request message of a gRPC call, within limits of size and time, and passes it to the handler of its
//! method.

use std::sync::Arc;

use hyper::body::Incoming;

use crate::calls::call::Call;
use crate::calls::link::ConnectionContext;
use crate::calls::{discovery, membership, receive, send, settle, telemetry};
use crate::wire::compression::Encoding;
use crate::wire::headers::Headers;
use crate::wire::requests::{RequestReader, decode, malformed_request};
use crate::wire::responses::Frames;
use crate::wire::status::{Refusal, Result, code, code_of};

/// The bytes that a `SendMessage` request may have in addition to the maximum body size.
pub(crate) const SEND_OVERHEAD: usize = 1 << 20;
pub(crate) const MAX_REQUEST_BYTES: usize = 256 << 10;

/// The calls that the proxy serves.
pub const METHODS: [&str; 13] = [
    "SendMessage",
    "AckMessage",
    "ReceiveMessage",
    "ChangeInvisibleDuration",
    "ForwardMessageToDeadLetterQueue",
    "EndTransaction",
    "RecallMessage",
    "QueryRoute",
    "QueryAssignment",
    "Heartbeat",
    "NotifyClientTermination",
    "SyncLiteSubscription",
    "Telemetry",
];

/// Runs one call. Returns its RocketMQ status code, for metrics, and the response.
pub(crate) async fn handle_call(
    connection: &Arc<ConnectionContext>,
    method: &str,
    headers: &Headers,
    body: Incoming,
    encoding: Encoding,
) -> Result<(i32, Frames)> {
    let ConnectionContext {
        context, responses, ..
    } = &**connection;
    if method == "Telemetry" {
        let commands = RequestReader::new(body, MAX_REQUEST_BYTES, encoding);
        return Ok((code::OK, telemetry::open(connection, headers, commands)?));
    }
    let call = Call::new(connection, headers);
    let max_request_len = || match method {
        "SendMessage" => context.body_limit.get() + SEND_OVERHEAD,
        _ => MAX_REQUEST_BYTES,
    };
    let read_timeout = context.timings.request_read_timeout;
    let mut requests = RequestReader::new(body, max_request_len(), encoding);
    let read = tokio::time::timeout(read_timeout, async {
        // Before refusing an oversized send, ask the brokers whether they have raised their limit.
        if let ("SendMessage", Ok(call)) = (method, &call)
            && requests.announces_oversized().await?
        {
            Box::pin(call.refresh_body_limit()).await;
            requests.set_max_len(max_request_len());
        }
        requests.read_single(&context.memory).await
    });
    let timeout_error = |_| {
        malformed_request(format!(
            "it has not ended in {} s",
            read_timeout.as_secs_f64()
        ))
    };
    let (bytes, mut charge) = read.await.map_err(timeout_error)??;
    let call = call?;
    // The handlers' futures are boxed, or this function's future would be as large as the largest of them. The
    // exception is the handler of acknowledgements, whose future is small.
    //
    // `unary_if_room` refuses a large response when the proxy is at its memory limit, so it is used only for calls that
    // are safe to retry.
    let frames = match method {
        "SendMessage" => responses.unary(&Box::pin(send::send(&call, bytes, &mut charge)).await?),
        "AckMessage" => {
            let response = settle::acknowledge(&call, decode(bytes)?, &mut charge).await?;
            return Ok((
                code_of(&response.status),
                responses.unary_if_room(&response)?,
            ));
        }
        "ChangeInvisibleDuration" => {
            // Check that there is memory for the response before changing the invisible time. The response is about as
            // large as the request, since it may echo the receipt handle.
            call.responses.check_room_for(bytes.len())?;
            let response = Box::pin(settle::change_invisible_duration(&call, decode(bytes)?)).await;
            return Ok((code_of(&response.status), responses.unary(&response)));
        }
        "ReceiveMessage" => Box::pin(receive::receive(call, decode(bytes)?, charge)).await?,
        "ForwardMessageToDeadLetterQueue" => responses
            .unary(&Box::pin(settle::forward_to_dead_letters(&call, decode(bytes)?)).await?),
        "EndTransaction" => {
            responses.unary(&Box::pin(send::end_transaction(&call, decode(bytes)?)).await?)
        }
        "RecallMessage" => responses.unary(&Box::pin(send::recall(&call, decode(bytes)?)).await?),
        "QueryRoute" => {
            responses.unary_if_room(&Box::pin(discovery::route(&call, decode(bytes)?)).await?)?
        }
        "QueryAssignment" => responses
            .unary_if_room(&Box::pin(discovery::assignment(&call, decode(bytes)?)).await?)?,
        "Heartbeat" => {
            responses.unary(&Box::pin(membership::heartbeat(&call, decode(bytes)?)).await?)
        }
        "NotifyClientTermination" => {
            responses.unary(&Box::pin(membership::terminate(&call, decode(bytes)?)).await?)
        }
        // Only `SyncLiteSubscription` is left.
        _ => {
            return Err(Refusal::new(
                code::NOT_IMPLEMENTED,
                "mini-MQ has no lite topics",
            ));
        }
    };
    Ok((code::OK, frames))
}
