//! Serves one HTTP/1.1 connection of the proxy.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::time::timeout;

use crate::http::dispatch::{Answer, handle_request};
use crate::http::error::{Error, ErrorName};
use crate::transport::connection::Connection;
use crate::transport::peeked::Peeked;
use crate::wire::memory::CONNECTION_BYTES;

pub(super) async fn serve(connection: &Arc<Connection>, mut stream: Peeked) {
    let context = &connection.proxy.context;
    let serving = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(context.timings.request_read_timeout)
        // The limit of a request's line and headers. Each connection is charged this much.
        .max_buf_size(CONNECTION_BYTES)
        .serve_connection(
            TokioIo::new(&mut stream),
            service_fn(|request| answer(connection.clone(), request)),
        );
    connection
        .supervise(serving, http1::Connection::graceful_shutdown)
        .await;
    // Many clients read the answer only after they have written the whole request. Closing a socket with unread bytes
    // would reset it, and hide from them why an oversized request was refused.
    let mut nowhere = tokio::io::sink();
    let discarding = timeout(
        context.timings.drain,
        tokio::io::copy(&mut stream, &mut nowhere),
    );
    context.stopping.run_until_cancelled(discarding).await;
}

/// Answers one request that is not a gRPC call, in either version of HTTP.
pub(super) fn answer(
    connection: Arc<Connection>,
    request: Request<Incoming>,
) -> BoxFuture<'static, Result<Response<Full<Bytes>>, Infallible>> {
    Box::pin(async move {
        let Answer {
            operation,
            response,
        } = match connection.open_call() {
            Ok(_call) => handle_request(&connection.shared, connection.peer, request).await,
            Err(reason) => Answer::before_routing(Error::new(ErrorName::TooManyRequests, reason)),
        };
        let status = response.status().as_u16();
        connection.proxy.counts.add(operation, status.into());
        let responses = &connection.shared.responses;
        Ok(response.map(|json| Full::new(responses.charge_until_dropped(json))))
    })
}
