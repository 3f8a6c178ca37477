//! The gRPC layer on top of HTTP/2: routes a request by its path, and builds the response's body and trailers.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use hyper::body::{Body, Frame, Incoming};
use tonic::metadata::GRPC_CONTENT_TYPE;

use crate::calls::dispatch::{METHODS, handle_call};
use crate::transport::connection::{Connection, OpenCall};
use crate::transport::health;
use crate::wire::compression::{ACCEPT_ENCODING, ACCEPTED_ENCODINGS, Encoding};
use crate::wire::headers::Headers;
use crate::wire::requests::RequestReader;
use crate::wire::responses::Frames;
use crate::wire::status::code;
use crate::wire::{HEALTH_SERVICE, Outcome, SERVICE};

const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
const STATUS_OK: HeaderValue = HeaderValue::from_static("0");

/// The future is boxed, because it would otherwise be copied several times on its way to the executor.
pub(super) fn serve(
    connection: Arc<Connection>,
    request: Request<Incoming>,
) -> BoxFuture<'static, Result<Response<ResponseBody>, Infallible>> {
    let (head, body) = request.into_parts();
    let headers = Headers::from(head.headers);
    Box::pin(async move {
        let mut response = match dispatch(&connection, head.uri.path(), &headers, body).await {
            Ok(body) => Response::new(body),
            Err(status) => status.into_http(),
        };
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
        headers.insert(ACCEPT_ENCODING, ACCEPTED_ENCODINGS);
        Ok(response)
    })
}

async fn dispatch(
    connection: &Arc<Connection>,
    path: &str,
    headers: &Headers,
    body: Incoming,
) -> tonic::Result<ResponseBody> {
    let Connection { proxy, shared, .. } = &**connection;
    let open_call = connection
        .open_call()
        .map_err(tonic::Status::resource_exhausted)?;
    let encoding = Encoding::from_header(headers.encoding.text())?;
    if let Some(method) = path.strip_prefix(HEALTH_SERVICE) {
        let requests = RequestReader::new(body, health::MAX_REQUEST_BYTES, encoding);
        return Ok(ResponseBody::new(
            health::answer(connection, method, requests).await?,
            open_call,
        ));
    }
    let requested = path.strip_prefix(SERVICE);
    let Some(method) = METHODS
        .into_iter()
        .find(|method| Some(*method) == requested)
    else {
        let reason = "the proxy serves the calls of producers, simple consumers and push consumers; this is none of \
                      them";
        return Err(tonic::Status::unimplemented(reason));
    };
    let frames = match handle_call(shared, method, headers, body, encoding).await {
        Ok((code, frames)) => {
            proxy.counts.add(method, code);
            frames
        }
        Err(refusal) => {
            proxy.counts.add(method, refusal.code);
            // `MESSAGE_NOT_FOUND` is the normal end of a receive that found nothing, so it is not logged.
            if refusal.code != code::MESSAGE_NOT_FOUND {
                let client = headers.client_id.text();
                let request = headers.request_id.text();
                tracing::info!(
                    method,
                    client,
                    request,
                    code = refusal.code,
                    why = refusal.message,
                    "refused"
                );
            }
            // RocketMQ's protocol reports a refusal inside the response message, with gRPC status OK.
            shared.responses.unary(&Outcome {
                status: refusal.status(),
            })
        }
    };
    Ok(ResponseBody::new(frames, open_call))
}

pub(super) struct ResponseBody {
    frames: Frames,
    /// Keeps the call counted as open on its connection. `None` once the trailers are sent.
    call: Option<OpenCall>,
}

impl ResponseBody {
    fn new(frames: Frames, call: OpenCall) -> Self {
        Self {
            frames,
            call: Some(call),
        }
    }
}

/// An empty body, for a response that has its gRPC status in the headers.
impl Default for ResponseBody {
    fn default() -> Self {
        Self {
            frames: Frames::One(None),
            call: None,
        }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = tonic::Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<tonic::Result<Frame<Bytes>>>> {
        if self.is_end_stream() {
            return Poll::Ready(None);
        }
        let mut trailers = HeaderMap::new();
        match ready!(self.frames.poll_next(cx)) {
            Some(Ok(bytes)) => return Poll::Ready(Some(Ok(Frame::data(bytes)))),
            Some(Err(status)) => status.add_header(&mut trailers)?,
            None => _ = trailers.insert(GRPC_STATUS, STATUS_OK),
        }
        self.call = None;
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.call.is_none()
    }
}
