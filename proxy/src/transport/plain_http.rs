//! Answers one request that is not a gRPC call, in either version of HTTP.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Request, Response, StatusCode, Version};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use tokio::time::{Instant, timeout_at};

use crate::http::dispatch::{Answer, handle_request};
use crate::http::error::{Error, ErrorName};
use crate::transport::connection::Connection;

pub(super) fn answer(
    connection: Arc<Connection>,
    request: Request<Incoming>,
) -> BoxFuture<'static, Result<Response<Full<Bytes>>, Infallible>> {
    Box::pin(async move {
        // Only POST requests reach a broker, so only their success shows that the client has a permission.
        let is_post = request.method() == http::Method::POST;
        let is_http2 = request.version() == Version::HTTP_2;
        let read_deadline = Instant::now() + connection.proxy.context.timings.request_read_timeout;
        let (head, mut body) = request.into_parts();
        let request = Request::from_parts(head, &mut body);
        // The call stays open until its body is discarded, so that a stalled upload counts towards the limits.
        let call = connection.open_call();
        let answer = match &call {
            Ok(_) => handle_request(&connection.shared, connection.peer, request).await,
            Err(reason) => {
                Answer::before_routing(Error::new(ErrorName::TooManyRequests, reason.clone()))
            }
        };
        match answer.response.status() {
            StatusCode::OK if is_post => connection.admit_http(),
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
