//! Reads the request of a call, and passes it to the handler of its method.

use std::sync::Arc;

use hyper::body::Incoming;

use crate::calls::call::Call;
use crate::calls::link::Link;
use crate::calls::{discovery, membership, receive, send, settle, telemetry};
use crate::wire::compression::Encoding;
use crate::wire::headers::Headers;
use crate::wire::requests::{Requests, damaged, decode};
use crate::wire::responses::Frames;
use crate::wire::status::{Refusal, Result, code, code_of};

/// What a send may have beside the largest body.
const SEND_OVERHEAD: usize = 1 << 20;
/// The size of every other request.
const LARGEST_REQUEST: usize = 256 << 10;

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

/// The code of the result, and the response.
pub(crate) async fn answer(
    link: &Arc<Link>,
    method: &str,
    headers: &Headers,
    body: Incoming,
    encoding: Encoding,
) -> Result<(i32, Frames)> {
    let Link {
        context, responses, ..
    } = &**link;
    if method == "Telemetry" {
        let commands = Requests::new(body, LARGEST_REQUEST, encoding);
        return Ok((code::OK, telemetry::open(link, headers, commands)?));
    }
    let call = Call::new(link, headers);
    let limit = || match method {
        "SendMessage" => context.body_limit.get() + SEND_OVERHEAD,
        _ => LARGEST_REQUEST,
    };
    let time = context.timings.request_read;
    let mut requests = Requests::new(body, limit(), encoding);
    let read = tokio::time::timeout(time, async {
        if let ("SendMessage", Ok(call)) = (method, &call)
            && requests.announces_too_much().await?
        {
            Box::pin(call.refresh_body_limit()).await;
            requests.set_largest(limit());
        }
        requests.only(&context.memory).await
    });
    let too_slow = |_| damaged(format!("it has not ended in {} s", time.as_secs_f64()));
    let (bytes, mut pending) = read.await.map_err(too_slow)??;
    let call = call?;
    // Each call would be as large as the largest handler. So all are boxed but the acknowledgement, which is small.
    let frames = match method {
        "SendMessage" => responses.one(&Box::pin(send::send(&call, bytes, &mut pending)).await?),
        "AckMessage" => {
            let response = settle::acknowledge(&call, decode(bytes)?, &mut pending).await?;
            return Ok((code_of(&response.status), responses.one_if_room(&response)?));
        }
        "ChangeInvisibleDuration" => {
            call.responses.check_room_for(bytes.len())?;
            let response = Box::pin(settle::change(&call, decode(bytes)?)).await;
            return Ok((code_of(&response.status), responses.one(&response)));
        }
        "ReceiveMessage" => Box::pin(receive::receive(call, decode(bytes)?, pending)).await?,
        "ForwardMessageToDeadLetterQueue" => {
            responses.one(&Box::pin(settle::forward(&call, decode(bytes)?)).await?)
        }
        "EndTransaction" => {
            responses.one(&Box::pin(send::end_transaction(&call, decode(bytes)?)).await?)
        }
        "RecallMessage" => responses.one(&Box::pin(send::recall(&call, decode(bytes)?)).await?),
        "QueryRoute" => {
            responses.one_if_room(&Box::pin(discovery::route(&call, decode(bytes)?)).await?)?
        }
        "QueryAssignment" => {
            responses.one_if_room(&Box::pin(discovery::assignment(&call, decode(bytes)?)).await?)?
        }
        "Heartbeat" => {
            responses.one(&Box::pin(membership::heartbeat(&call, decode(bytes)?)).await?)
        }
        "NotifyClientTermination" => {
            responses.one(&Box::pin(membership::leave(&call, decode(bytes)?)).await?)
        }
        _ => {
            return Err(Refusal::new(
                code::NOT_IMPLEMENTED,
                "mini-MQ has no lite topics",
            ));
        }
    };
    Ok((code::OK, frames))
}
