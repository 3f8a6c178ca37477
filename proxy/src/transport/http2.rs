//! Serves one connection of HTTP/2.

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

use crate::transport::authority::AnyAuthority;
use crate::transport::connection::Connection;
use crate::transport::executor::{CallExecutor, run_with_calls};
use crate::transport::grpc;
use crate::transport::port::Port;

/// HTTP/2 allows so many streams beyond the limit. At its own limit clients wait in silence, and do not learn why.
const SURPLUS_STREAMS: usize = 100;

pub(super) async fn serve(
    port: &Arc<Port>,
    stream: Stream,
    first_byte: u8,
    peer: SocketAddr,
    permit: Option<OwnedSemaphorePermit>,
) {
    let stream = AnyAuthority::new(stream, first_byte);
    let connection = Connection::new(port.clone(), peer, permit);
    if let Err(error) = run_with_calls(|executor| run(&connection, stream, executor)).await
        && !connection.has_had_calls()
    {
        port.log_failure(peer, &error);
    }
    connection.link.slots.close();
}

async fn run(
    connection: &Arc<Connection>,
    stream: AnyAuthority,
    executor: CallExecutor,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let Connection { port, link, .. } = &**connection;
    let context = &port.context;
    let stopping = &context.stopping;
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
            .serve_connection(TokioIo::new(stream), service)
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
