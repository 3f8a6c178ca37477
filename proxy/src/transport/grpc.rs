//! From an HTTP/2 request to a call, and from its result to the response.

use std::sync::Arc;
use std::task::{Poll, ready};

use futures_util::stream::{self, StreamExt};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, Request, Response};
use http_body_util::StreamBody;
use hyper::body::{Frame, Incoming};
use tonic::body::Body;
use tonic::metadata::GRPC_CONTENT_TYPE;

use crate::calls::dispatch::{METHODS, answer};
use crate::transport::connection::{Connection, OpenCall};
use crate::transport::health;
use crate::wire::compression::{ACCEPT_ENCODING, ACCEPTED, Encoding};
use crate::wire::headers::header;
use crate::wire::requests::Requests;
use crate::wire::responses::Frames;
use crate::wire::status::code;
use crate::wire::{HEALTH_SERVICE, Outcome, SERVICE};

/// Answers one request.
pub(super) async fn serve(
    connection: Arc<Connection>,
    request: Request<Incoming>,
) -> Response<Body> {
    let mut response = match dispatch(connection, request).await {
        Ok(body) => Response::new(body),
        Err(status) => status.into_http(),
    };
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    headers.insert(ACCEPT_ENCODING, ACCEPTED);
    response
}

async fn dispatch(connection: Arc<Connection>, request: Request<Incoming>) -> tonic::Result<Body> {
    let (head, body) = request.into_parts();
    let Connection { port, link, .. } = &*connection;
    let open = connection
        .open_call()
        .map_err(tonic::Status::resource_exhausted)?;
    let encoding = Encoding::named(header(&head.headers, "grpc-encoding"))?;
    if let Some(method) = head.uri.path().strip_prefix(HEALTH_SERVICE) {
        let requests = Requests::new(body, health::LARGEST_REQUEST, encoding);
        return Ok(body_of(
            health::answer(&connection, method, requests).await?,
            open,
        ));
    }
    let asked = head.uri.path().strip_prefix(SERVICE);
    let Some(method) = METHODS.into_iter().find(|method| Some(*method) == asked) else {
        let why = "the proxy serves the calls of producers, simple consumers and push consumers; this is none of them";
        return Err(tonic::Status::unimplemented(why));
    };
    let frames = match answer(link, method, &head.headers, body, encoding).await {
        Ok((code, frames)) => {
            port.counts.add(method, code);
            frames
        }
        Err(refusal) => {
            port.counts.add(method, refusal.code);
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
            link.responses.one(&Outcome {
                status: refusal.status(),
            })
        }
    };
    Ok(body_of(frames, open))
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
