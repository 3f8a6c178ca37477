//! From an HTTP/2 request to the handler of its method, and from the handler's result to the response.

use std::sync::Arc;
use std::task::{Poll, ready};

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, Request, Response};
use http_body_util::StreamBody;
use hyper::body::{Frame, Incoming};
use prost::Message;
use tonic::body::Body;
use tonic::metadata::GRPC_CONTENT_TYPE;

use crate::call::{Call, header};
use crate::compression::{ACCEPT_ENCODING, ACCEPTED, Encoding};
use crate::link::{Link, OpenCall};
use crate::requests::{Requests, damaged};
use crate::status::{Refusal, Result, code, code_of};
use crate::wire::{HEALTH_SERVICE, Outcome, SERVICE};
use crate::{discovery, health, membership, receive, send, settle, telemetry};

/// What a send may have beside the largest body.
const SEND_OVERHEAD: usize = 1 << 20;
/// The size of every other request.
const LARGEST_REQUEST: usize = 256 << 10;

/// The messages of a response, as `responses` encodes them. An error ends it with that status of gRPC.
pub(crate) type Frames = BoxStream<'static, tonic::Result<Bytes>>;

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

/// Answers one request.
pub(crate) async fn serve(link: Arc<Link>, request: Request<Incoming>) -> Response<Body> {
    let mut response = match dispatch(link, request).await {
        Ok(body) => Response::new(body),
        Err(status) => status.into_http(),
    };
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    headers.insert(ACCEPT_ENCODING, ACCEPTED);
    response
}

async fn dispatch(link: Arc<Link>, request: Request<Incoming>) -> tonic::Result<Body> {
    let (head, body) = request.into_parts();
    let open = link
        .open_call()
        .map_err(tonic::Status::resource_exhausted)?;
    let encoding = Encoding::named(header(&head.headers, "grpc-encoding"))?;
    if let Some(method) = head.uri.path().strip_prefix(HEALTH_SERVICE) {
        let requests = Requests::new(body, health::LARGEST_REQUEST, encoding);
        return Ok(body_of(
            health::answer(&link, method, requests).await?,
            open,
        ));
    }
    let asked = head.uri.path().strip_prefix(SERVICE);
    let Some(method) = METHODS.into_iter().find(|method| Some(*method) == asked) else {
        let why = "the proxy serves the calls of producers, simple consumers and push consumers; this is none of them";
        return Err(tonic::Status::unimplemented(why));
    };
    let frames = match answer(&link, method, &head.headers, body, encoding).await {
        Ok((code, frames)) => {
            link.state.counts.add(method, code);
            frames
        }
        Err(refusal) => {
            link.state.counts.add(method, refusal.code);
            if refusal.code != code::MESSAGE_NOT_FOUND {
                let client = header(&head.headers, "x-mq-client-id");
                let request = header(&head.headers, "x-mq-request-id");
                tracing::info!(
                    method,
                    client,
                    request,
                    code = refusal.code,
                    why = refusal.message,
                    "refused"
                );
            }
            one(
                &link,
                &Outcome {
                    status: refusal.status(),
                },
            )
        }
    };
    Ok(body_of(frames, open))
}

/// The code of the result, and the response.
async fn answer(
    link: &Arc<Link>,
    method: &str,
    headers: &HeaderMap,
    body: Incoming,
    encoding: Encoding,
) -> Result<(i32, Frames)> {
    let state = &link.state;
    if method == "Telemetry" {
        let commands = Requests::new(body, LARGEST_REQUEST, encoding);
        return Ok((code::OK, telemetry::open(link, headers, commands)?));
    }
    let call = Call::new(link, headers);
    let limit = || match method {
        "SendMessage" => state.body_limit.get() + SEND_OVERHEAD,
        _ => LARGEST_REQUEST,
    };
    let time = state.timings.request_read;
    let mut requests = Requests::new(body, limit(), encoding);
    let read = tokio::time::timeout(time, async {
        if let ("SendMessage", Ok(call)) = (method, &call)
            && requests.announces_too_much().await?
        {
            Box::pin(call.refresh_body_limit()).await;
            requests.set_largest(limit());
        }
        requests.only(&state.memory).await
    });
    let too_slow = |_| damaged(format!("it has not ended in {} s", time.as_secs_f64()));
    let (bytes, mut pending) = read.await.map_err(too_slow)??;
    let call = call?;
    // Each call would be as large as the largest handler. So all are boxed but the acknowledgement, which is small.
    let frames = match method {
        "SendMessage" => one(
            link,
            &Box::pin(send::send(&call, bytes, &mut pending)).await?,
        ),
        "AckMessage" => {
            let response = settle::acknowledge(&call, decode(bytes)?, &mut pending).await?;
            return Ok((code_of(&response.status), one_if_room(link, &response)?));
        }
        "ChangeInvisibleDuration" => {
            call.responses.check_room_for(bytes.len())?;
            let response = Box::pin(settle::change(&call, decode(bytes)?)).await;
            return Ok((code_of(&response.status), one(link, &response)));
        }
        "ReceiveMessage" => Box::pin(receive::receive(call, decode(bytes)?, pending)).await?,
        "ForwardMessageToDeadLetterQueue" => one(
            link,
            &Box::pin(settle::forward(&call, decode(bytes)?)).await?,
        ),
        "EndTransaction" => one(
            link,
            &Box::pin(send::end_transaction(&call, decode(bytes)?)).await?,
        ),
        "RecallMessage" => one(link, &Box::pin(send::recall(&call, decode(bytes)?)).await?),
        "QueryRoute" => one_if_room(
            link,
            &Box::pin(discovery::route(&call, decode(bytes)?)).await?,
        )?,
        "QueryAssignment" => one_if_room(
            link,
            &Box::pin(discovery::assignment(&call, decode(bytes)?)).await?,
        )?,
        "Heartbeat" => one(
            link,
            &Box::pin(membership::heartbeat(&call, decode(bytes)?)).await?,
        ),
        "NotifyClientTermination" => one(
            link,
            &Box::pin(membership::leave(&call, decode(bytes)?)).await?,
        ),
        _ => {
            return Err(Refusal::new(
                code::NOT_IMPLEMENTED,
                "mini-MQ has no lite topics",
            ));
        }
    };
    Ok((code::OK, frames))
}

pub(crate) fn decode<M: Message + Default>(bytes: Bytes) -> Result<M> {
    M::decode(bytes).map_err(damaged)
}

pub(crate) fn one(link: &Link, message: &impl Message) -> Frames {
    stream::iter([Ok(link.responses.encode(message))]).boxed()
}

/// For a response that may be large, to a call that can be repeated without harm.
fn one_if_room(link: &Link, message: &impl Message) -> Result<Frames> {
    link.responses.check_room_for(message.encoded_len())?;
    Ok(one(link, message))
}

/// The frames, followed by the status of gRPC. The call is open until then.
fn body_of(mut frames: Frames, call: OpenCall) -> Body {
    let mut open = Some(call);
    Body::new(StreamBody::new(stream::poll_fn(move |cx| {
        if open.is_none() {
            return Poll::Ready(None);
        }
        let status = match ready!(frames.poll_next_unpin(cx)) {
            Some(Ok(bytes)) => return Poll::Ready(Some(Ok(Frame::data(bytes)))),
            Some(Err(status)) => status,
            None => tonic::Status::ok(""),
        };
        open = None;
        let mut trailers = HeaderMap::new();
        let added = status.add_header(&mut trailers);
        Poll::Ready(Some(added.map(|()| Frame::trailers(trailers))))
    })))
}
