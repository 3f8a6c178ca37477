//! Answers one request that is not a gRPC call, in either version of HTTP.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;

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
        let answer = match connection.open_call() {
            Ok(_call) => handle_request(&connection.shared, connection.peer, request).await,
            Err(reason) => Answer::before_routing(Error::new(ErrorName::TooManyRequests, reason)),
        };
        match answer.response.status() {
            StatusCode::OK if is_post => connection.admit_http(),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                // Notify the connection's task, which may evict the connection if the proxy is at its connection limit.
                connection.shared.clients.refused.notify_one();
            }
            _ => {}
        }
        let responses = &connection.shared.responses;
        let response = count(&connection, answer);
        Ok(response.map(|json| Full::new(responses.charge_until_dropped(json))))
    })
}

/// Counts the answer in the metrics.
pub(super) fn count(connection: &Connection, answer: Answer) -> Response<Vec<u8>> {
    let status = answer.response.status().as_u16();
    connection.proxy.counts.add(answer.operation, status.into());
    answer.response
}
