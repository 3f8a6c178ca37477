//! Accepts connections, and finds out who their clients are.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use minimq_common::internal::UnidentifiedConnections;
use minimq_remoting::is_due;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::task::TaskTracker;

use crate::transport::port::Port;
use crate::transport::{http2, proxy_protocol};

pub(crate) async fn accept(port: Arc<Port>, listener: TcpListener, tasks: TaskTracker) {
    let mut surplus = UnidentifiedConnections::default();
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
                let permit = port.connections.clone().try_acquire_owned().ok();
                // A connection beyond the limit stays for a moment, so that its client learns the reason.
                let eviction = permit.is_none().then(|| surplus.add());
                let serve = serve(port.clone(), stream, peer, permit);
                tasks.spawn(async move {
                    match eviction {
                        Some(eviction) => _ = eviction.run_until_cancelled(serve).await,
                        None => serve.await,
                    }
                });
            }
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                tracing::warn!(%error, "the proxy cannot accept connections");
                tokio::time::sleep(port.context.timings.accept_pause).await;
            }
        }
    }
}

/// Finds out who the client of a connection is, and serves it.
async fn serve(
    port: Arc<Port>,
    mut stream: TcpStream,
    peer: SocketAddr,
    permit: Option<OwnedSemaphorePermit>,
) {
    let client = proxy_protocol::client_of(
        &mut stream,
        peer,
        &port.context.config.grpc.balancers,
        port.context.timings.handshake,
    );
    match port.context.stopping.run_until_cancelled(client).await {
        Some(Ok(Some(client))) => http2::serve(port, stream, client, permit).await,
        Some(Err(error)) if is_due(&port.header_logged, port.context.timings.warning_interval) => {
            tracing::warn!(%peer, "PROXY protocol: a connection is refused: {error}");
        }
        _ => {}
    }
}
