//! Serves one gRPC connection of the proxy with hyper's HTTP/2 server, until it ends, is idle, stalls or is evicted, or
//! the proxy stops.

use std::error::Error;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use minimq_remoting::Stream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

use crate::transport::authority::AuthorityRewriter;
use crate::transport::connection::Connection;
use crate::transport::executor::{CallExecutor, run_with_calls};
use crate::transport::grpc;
use crate::transport::port::ProxyState;

/// HTTP/2's stream limit is this much higher than the proxy's call limit, so that excess calls get an error. At the
/// HTTP/2 limit, clients would wait without learning why.
const SURPLUS_STREAMS: usize = 100;

/// Serves the connection until it closes. `first_byte` was already read from `stream` to detect the protocol. `permit`
/// is `None` if the connection exceeds `grpcMaxConnections`; all its calls are then refused.
pub(super) async fn serve(
    proxy: &Arc<ProxyState>,
    stream: Stream,
    first_byte: u8,
    peer: SocketAddr,
    permit: Option<OwnedSemaphorePermit>,
) {
    // Some SDKs send an `:authority` header that the HTTP/2 library would reject, so it is overwritten.
    let stream = AuthorityRewriter::new(stream, first_byte);
    let connection = Connection::new(proxy.clone(), peer, permit);
    if let Err(error) =
        run_with_calls(|executor| serve_until_closed(&connection, stream, executor)).await
        && !connection.has_had_calls()
    {
        proxy.log_connection_failure(peer, &error);
    }
    // Detach the producers and consumers that used this connection.
    connection.shared.clients.close();
}

async fn serve_until_closed(
    connection: &Arc<Connection>,
    stream: AuthorityRewriter,
    executor: CallExecutor,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let Connection { proxy, shared, .. } = &**connection;
    let context = &proxy.context;
    let stopping = &context.stopping;
    let service = service_fn(|request| grpc::serve(connection.clone(), request));
    let mut serving = pin!(
        http2::Builder::new(executor)
            .timer(TokioTimer::new())
            .keep_alive_interval(context.timings.ping)
            .keep_alive_timeout(context.timings.ping)
            .auto_date_header(false)
            .max_concurrent_streams((context.config.grpc.max_streams + SURPLUS_STREAMS) as u32)
            // A consumer that closes resets all its streams at once, which hyper must not treat as a reset flood.
            .max_pending_accept_reset_streams(context.config.grpc.max_streams)
            .serve_connection(TokioIo::new(stream), service)
    );
    tokio::select! {
        ended = &mut serving => return Ok(ended?),
        () = connection.until_idle() => {}
        () = shared.responses.until_stalled(context.timings.response_read_timeout) => {
            tracing::warn!(peer = %shared.peer_text, "a client does not read its responses: its connection is closed");
            return Ok(());
        }
        // The proxy is at its connection limit, and access control has refused all clients of this connection.
        () = connection.until_evictable() => return Ok(()),
        () = stopping.cancelled() => {}
    }
    // The connection is idle, or the proxy is stopping: give open calls time to finish.
    serving.as_mut().graceful_shutdown();
    let grace_period = if stopping.is_cancelled() {
        Duration::from_secs(context.config.grpc.shutdown_s)
    } else {
        context.timings.drain
    };
    let _ = timeout(grace_period, serving).await;
    Ok(())
}
