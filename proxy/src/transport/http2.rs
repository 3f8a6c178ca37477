//! Serves one HTTP/2 connection of the proxy, and separates its gRPC calls from other requests.

use std::sync::Arc;

use futures_util::{FutureExt, TryFutureExt};
use http::Request;
use http::header::CONTENT_TYPE;
use http_body_util::Either;
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};

use crate::transport::authority::AuthorityRewriter;
use crate::transport::connection::Connection;
use crate::transport::executor::run_with_calls;
use crate::transport::peeked::{Correction, Peeked};
use crate::transport::{grpc, plain_http};
use crate::wire::{HEALTH_SERVICE, SERVICE};

/// HTTP/2's stream limit is this much higher than the proxy's call limit, so that excess calls get an error. At the
/// HTTP/2 limit, clients would wait without learning why.
const SURPLUS_STREAMS: usize = 100;

pub(super) async fn serve(connection: &Arc<Connection>, mut stream: Peeked) {
    let context = &connection.proxy.context;
    stream.correction = Correction::Authority(AuthorityRewriter::new(connection.authority.clone()));
    let service = service_fn(|request| {
        if is_grpc(&request) {
            grpc::serve(connection.clone(), request)
                .map_ok(|response| response.map(Either::Left))
                .left_future()
        } else {
            plain_http::answer(connection.clone(), request)
                .map_ok(|response| response.map(Either::Right))
                .right_future()
        }
    });
    run_with_calls(|executor| {
        let serving = http2::Builder::new(executor)
            .timer(TokioTimer::new())
            .keep_alive_interval(context.timings.ping)
            .keep_alive_timeout(context.timings.ping)
            .auto_date_header(false)
            .max_concurrent_streams((context.config.grpc.max_streams + SURPLUS_STREAMS) as u32)
            // A consumer that shuts down resets all its streams at once. hyper must not mistake that for a reset flood
            // attack.
            .max_pending_accept_reset_streams(context.config.grpc.max_streams)
            .serve_connection(TokioIo::new(stream), service);
        connection.supervise(serving, http2::Connection::graceful_shutdown)
    })
    .await;
    connection.shared.clients.close();
}

fn is_grpc(request: &Request<Incoming>) -> bool {
    let path = request.uri().path();
    let claims_grpc = || {
        let content_type = request.headers().get(CONTENT_TYPE);
        content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
    };
    path.starts_with(SERVICE)
        || path.starts_with(HEALTH_SERVICE)
        // Below `/v1/`, the content type proves nothing: an HTTP send has the content type of its message, which may be
        // anything.
        || (!path.starts_with("/v1/") && claims_grpc())
}
