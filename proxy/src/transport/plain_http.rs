//! Answers one request that is not a gRPC call, in either version of HTTP.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::header::CONNECTION;
use http::{HeaderValue, Request, Response, StatusCode, Version};
use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Incoming};
use tokio::time::{Instant, timeout_at};

use crate::http::dispatch::{Answer, handle_request};
use crate::http::error::{Error, ErrorName};
use crate::sqs::dispatch as sqs;
use crate::transport::connection::Connection;

pub(super) fn answer(
    connection: Arc<Connection>,
    request: Request<Incoming>,
) -> BoxFuture<'static, Result<Response<Full<Bytes>>, Infallible>> {
    Box::pin(async move {
        let is_http2 = request.version() == Version::HTTP_2;
        let read_deadline = Instant::now() + connection.proxy.context.timings.request_read_timeout;
        let (head, mut body) = request.into_parts();
        let request = Request::from_parts(head, &mut body);
        // The call stays open until its body is discarded, so that a stalled upload counts towards the limits.
        let call = connection.open_call();
        let (shared, peer) = (&connection.shared, connection.peer);
        let over_limit = |reason: &String| Error::new(ErrorName::TooManyRequests, reason.clone());
        let mut answer = match (&call, sqs::is_for_sqs(&request)) {
            (Ok(_), false) => handle_request(shared, peer, request).await,
            (Ok(_), true) => {
                let authority = connection.authority.get().map(String::as_str);
                sqs::handle_request(shared, peer, authority, request).await
            }
            (Err(reason), false) => Answer::before_routing(over_limit(reason)),
            (Err(reason), true) => sqs::refusal(over_limit(reason).into()),
        };
        match answer.response.status() {
            StatusCode::OK if answer.is_admitted => connection.admit_http(),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                // Notify the connection's task, which may evict the connection if the proxy is at its connection limit.
                connection.shared.clients.refused.notify_one();
            }
            _ => {}
        }
        // In HTTP/2, an answer that precedes the end of its request also resets the stream. curl 7.88 then reports a
        // stream error in place of the refusal, so wait for that end.
        if is_http2 {
            _ = timeout_at(read_deadline, discard_rest(body)).await;
        } else if call.is_err() || !answer.response.status().is_success() && !body.is_end_stream() {
            // The connection is over a limit, or the rest of the request may not have been read. It ends then, and a
            // client that learnt that only afterwards could have sent its next request already.
            let headers = answer.response.headers_mut();
            headers.insert(CONNECTION, HeaderValue::from_static("close"));
        }
        let responses = &connection.shared.responses;
        let response = count(&connection, answer);
        Ok(response.map(|json| Full::new(responses.charge_until_dropped(json))))
    })
}

async fn discard_rest(mut body: Incoming) {
    while let Some(Ok(_)) = body.frame().await {}
}

/// Counts the answer in the metrics.
pub(super) fn count(connection: &Connection, answer: Answer) -> Response<Vec<u8>> {
    let status = answer.response.status().as_u16();
    connection.proxy.counts.add(answer.operation, status.into());
    answer.response
}
