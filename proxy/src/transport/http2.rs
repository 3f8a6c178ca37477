//! Serves one connection, from its TLS handshake to its end.

use std::error::Error;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use minimq_remoting::{Stream, is_due};
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

use crate::transport::authority::AnyAuthority;
use crate::transport::connection::Connection;
use crate::transport::executor::{CallExecutor, run_with_calls};
use crate::transport::grpc;
use crate::transport::port::Port;
use crate::wire::memory::CONNECTION_BYTES;

/// HTTP/2 allows so many streams beyond the limit. At its own limit clients wait in silence, and do not learn why.
const SURPLUS_STREAMS: usize = 100;

pub(super) async fn serve(
    port: Arc<Port>,
    stream: TcpStream,
    peer: SocketAddr,
    permit: Option<OwnedSemaphorePermit>,
) {
    let _overhead = port.context.memory.overhead.charge(CONNECTION_BYTES);
    let interval = port.context.timings.warning_interval;
    if permit.is_none() && is_due(&port.limit_logged, interval) {
        tracing::warn!(%peer, "{}", port.too_many());
    }
    let connection = Connection::new(port.clone(), peer, permit);
    if let Err(error) = run_with_calls(|executor| run(&connection, stream, executor)).await
        && !connection.has_had_calls()
        && is_due(&port.failure_logged, interval)
    {
        tracing::warn!(
            %peer,
            "a connection to the proxy has failed before its first call: {error}. This port serves the gRPC SDKs; other clients need that of a name server"
        );
    }
    connection.link.places.close();
}

async fn run(
    connection: &Arc<Connection>,
    stream: TcpStream,
    executor: CallExecutor,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let Connection { port, link, .. } = &**connection;
    let context = &port.context;
    let stopping = &context.stopping;
    stream.set_nodelay(true)?;
    let secure = async {
        // A balancer's probe ends after its header, and is not worth a line in the log.
        if stream.peek(&mut [0]).await.unwrap_or(0) == 0 {
            return Ok(None);
        }
        match &port.acceptor {
            Some(acceptor) => acceptor
                .accept(stream, context.timings.handshake)
                .await
                .map(Some),
            None => Ok(Some(Stream::Plain(stream))),
        }
    };
    let secured = stopping
        .run_until_cancelled(timeout(context.timings.handshake, secure))
        .await;
    let Some(stream) = secured
        .and_then(|in_time| in_time.ok())
        .transpose()?
        .flatten()
    else {
        return Ok(());
    };
    let service = service_fn(|request| grpc::serve(connection.clone(), request));
    let mut served = pin!(
        http2::Builder::new(executor)
            .timer(TokioTimer::new())
            .keep_alive_interval(context.timings.ping)
            .keep_alive_timeout(context.timings.ping)
            .auto_date_header(false)
            .max_concurrent_streams((context.config.grpc.max_streams + SURPLUS_STREAMS) as u32)
            // A consumer that closes cancels all its calls at once.
            .max_pending_accept_reset_streams(context.config.grpc.max_streams)
            .serve_connection(TokioIo::new(AnyAuthority::new(stream)), service)
    );
    tokio::select! {
        ended = &mut served => return Ok(ended?),
        () = connection.until_unused() => {}
        () = link.responses.until_stalled(context.timings.response_read) => {
            tracing::warn!(peer = %link.peer_text, "a client does not read its responses: its connection is closed");
            return Ok(());
        }
        () = connection.until_in_the_way() => return Ok(()),
        () = stopping.cancelled() => {}
    }
    served.as_mut().graceful_shutdown();
    let time = if stopping.is_cancelled() {
        Duration::from_secs(context.config.grpc.shutdown_s)
    } else {
        context.timings.drain
    };
    let _ = timeout(time, served).await;
    Ok(())
}
