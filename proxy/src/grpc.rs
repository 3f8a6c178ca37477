//! From an HTTP/2 request to the handler of its method, and from the handler's result to the response.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Buf, BufMut, Bytes};
use futures_util::stream::{self, BoxStream, StreamExt};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyStream, StreamBody};
use hyper::body::Incoming;
use prost::Message;
use tonic::body::Body;
use tonic::codec::{BufferSettings, DecodeBuf, Decoder, EncodeBody, EncodeBuf, Encoder, Streaming};
use tonic::metadata::GRPC_CONTENT_TYPE;

use crate::call::{Call, header};
use crate::link::Link;
use crate::server::State;
use crate::status::{Refusal, Result, code, code_of};
use crate::wire::{Outcome, SERVICE};
use crate::{discovery, membership, receive, send, settle, telemetry};

/// What a send may have beside the largest body.
const SEND_OVERHEAD: usize = 1 << 20;
/// The size of every other request.
const LARGEST_REQUEST: usize = 256 << 10;

/// The encoded messages of a response. An error ends it with that status of gRPC.
pub(crate) type Frames = BoxStream<'static, tonic::Result<Bytes>>;

const METHODS: [&str; 13] = [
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
    let (head, body) = request.into_parts();
    let open = match link.open_call() {
        Ok(open) => open,
        Err(why) => return tonic::Status::resource_exhausted(why).into_http(),
    };
    let asked = head.uri.path().strip_prefix(SERVICE);
    let Some(method) = METHODS.into_iter().find(|method| Some(*method) == asked) else {
        let why = "the proxy serves the calls of producers, simple consumers and push consumers; this is none of them";
        return tonic::Status::unimplemented(why).into_http();
    };
    let frames = match answer(&link, method, &head.headers, body).await {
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
            one(&Outcome {
                status: refusal.status(),
            })
        }
    };
    let frames = frames.inspect(move |_| _ = &open);
    let body = EncodeBody::new_server(Raw, frames, None, Default::default(), None);
    let mut response = Response::new(Body::new(body));
    response
        .headers_mut()
        .insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}

/// The code of the result, and the response.
async fn answer(
    link: &Arc<Link>,
    method: &str,
    headers: &HeaderMap,
    body: Incoming,
) -> Result<(i32, Frames)> {
    let state = &link.state;
    if method == "Telemetry" {
        let commands = Streaming::new_request(Raw, body, None, Some(LARGEST_REQUEST));
        return Ok((
            code::OK,
            telemetry::open(Call::new(link, headers)?, commands),
        ));
    }
    let call = Call::new(link, headers);
    let limit = match method {
        "SendMessage" => state.config.max_message_size + SEND_OVERHEAD,
        _ => LARGEST_REQUEST,
    };
    // The request counts to the pending bytes until its reader is dropped.
    let (bytes, _reader) = read(state, body, limit).await?;
    let call = call?;
    // Each task would be as large as the largest handler. The rare ones are boxed.
    let frames = match method {
        "SendMessage" => one(&send::send(&call, decode(bytes)?).await?),
        "AckMessage" => {
            let response = settle::acknowledge(&call, decode(bytes)?).await?;
            return Ok((code_of(&response.status), one(&response)));
        }
        "ChangeInvisibleDuration" => {
            let response = Box::pin(settle::change(&call, decode(bytes)?)).await;
            return Ok((code_of(&response.status), one(&response)));
        }
        "ReceiveMessage" => Box::pin(receive::receive(call, decode(bytes)?)).await?,
        "ForwardMessageToDeadLetterQueue" => {
            one(&Box::pin(settle::forward(&call, decode(bytes)?)).await?)
        }
        "EndTransaction" => one(&Box::pin(send::end_transaction(&call, decode(bytes)?)).await?),
        "RecallMessage" => one(&Box::pin(send::recall(&call, decode(bytes)?)).await?),
        "QueryRoute" => one(&Box::pin(discovery::route(&call, decode(bytes)?)).await?),
        "QueryAssignment" => one(&Box::pin(discovery::assignment(&call, decode(bytes)?)).await?),
        "Heartbeat" => one(&Box::pin(membership::heartbeat(&call, decode(bytes)?)).await?),
        "NotifyClientTermination" => {
            one(&Box::pin(membership::leave(&call, decode(bytes)?)).await?)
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

pub(crate) fn decode<M: Message + Default>(bytes: Bytes) -> Result<M> {
    M::decode(bytes).map_err(|error| {
        Refusal::new(
            code::BAD_REQUEST,
            format!("the request is damaged: {error}"),
        )
    })
}

pub(crate) fn encode(message: &impl Message) -> tonic::Result<Bytes> {
    Ok(message.encode_to_vec().into())
}

fn one(message: &impl Message) -> Frames {
    stream::iter([encode(message)]).boxed()
}

/// Bytes that count to `grpcMaxPendingBytes` until this is dropped.
struct Pending(Arc<State>, usize);

impl Pending {
    fn add(&mut self, len: usize) -> tonic::Result<()> {
        self.1 += len;
        let all = self.0.pending_bytes.fetch_add(len, Ordering::Relaxed) + len;
        let most = self.0.config.grpc.max_pending_bytes.0;
        if all as u64 <= most {
            Ok(())
        } else {
            Err(tonic::Status::resource_exhausted(format!(
                "the open requests of the proxy have {most} bytes, no more are allowed (grpcMaxPendingBytes)"
            )))
        }
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.0.pending_bytes.fetch_sub(self.1, Ordering::Relaxed);
    }
}

/// The only message of a request, and its reader.
async fn read(
    state: &Arc<State>,
    body: Incoming,
    limit: usize,
) -> Result<(Bytes, Streaming<Bytes>)> {
    let mut pending = Pending(state.clone(), 0);
    let counted = BodyStream::new(body).map(move |frame| {
        let frame = frame.map_err(|error| tonic::Status::aborted(error.to_string()))?;
        pending
            .add(frame.data_ref().map_or(0, Bytes::len))
            .map(|()| frame)
    });
    let mut reader = Streaming::new_request(Raw, StreamBody::new(counted), None, Some(limit));
    let both = async { Ok((reader.message().await?, reader.message().await?)) };
    let bad = |why: &str| Refusal::new(code::BAD_REQUEST, format!("the request is damaged: {why}"));
    let both: tonic::Result<_> = tokio::time::timeout(state.timings.request_read, both)
        .await
        .map_err(|_| {
            bad(&format!(
                "it has not ended in {} s",
                state.timings.request_read.as_secs_f64()
            ))
        })?;
    match both {
        Ok((Some(bytes), None)) => Ok((bytes, reader)),
        Ok(_) => Err(bad("it must have exactly one message")),
        Err(status) => Err(match status.code() {
            tonic::Code::ResourceExhausted => {
                Refusal::new(code::TOO_MANY_REQUESTS, status.message())
            }
            tonic::Code::OutOfRange => Refusal::new(
                code::PAYLOAD_TOO_LARGE,
                format!(
                    "the request has more than {limit} bytes; only a send may be larger than 256 KiB, by maxMessageSize"
                ),
            ),
            _ => bad(status.message()),
        }),
    }
}

/// Leaves the messages encoded. The handlers decode them, so that a damaged one gets a status of the protocol.
struct Raw;

/// Most responses are small, and the default of 8 KiB would be allocated for each.
fn buffers() -> BufferSettings {
    BufferSettings::new(256, 64 << 10)
}

impl Encoder for Raw {
    type Item = Bytes;
    type Error = tonic::Status;

    fn encode(&mut self, item: Bytes, out: &mut EncodeBuf<'_>) -> tonic::Result<()> {
        out.put_slice(&item);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffers()
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = tonic::Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> tonic::Result<Option<Bytes>> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffers()
    }
}
