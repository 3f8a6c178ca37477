//! Accepts connections, and finds out who their clients are.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use minimq_common::internal::UnidentifiedConnections;
use minimq_remoting::internal::Listener;
use minimq_remoting::is_due;
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::task::TaskTracker;

use crate::transport::port::Port;
use crate::transport::threads::ConnectionThreads;
use crate::transport::{protocols, proxy_protocol};

/// Accepts connections until the proxy stops. `tasks` tracks them, and the listener.
pub(crate) fn start_accepting(port: Arc<Port>, listener: Listener, tasks: TaskTracker) {
    let listening = tasks.token();
    tokio::spawn(async move {
        let context = &port.context;
        let mut threads = ConnectionThreads::new();
        let accepting = accept(&port, listener, &tasks, &mut threads);
        context.stopping.run_until_cancelled(accepting).await;
        // Polls at brokers outlast their calls, to give back what they get.
        let last_polls = context.timings.poll + context.timings.poll_grace;
        drop((port, listening));
        tasks.wait().await;
        tokio::time::sleep(last_polls).await;
        drop(threads);
    });
}

async fn accept(
    port: &Arc<Port>,
    listener: Listener,
    tasks: &TaskTracker,
    threads: &mut ConnectionThreads,
) {
    let mut surplus = UnidentifiedConnections::default();
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
                let permit = port.connections.clone().try_acquire_owned().ok();
                // A connection beyond the limit stays for a moment, so that its client learns the reason.
                let eviction = permit.is_none().then(|| surplus.add());
                let serve = serve(port.clone(), stream, peer, permit);
                threads.spawn(tasks.track_future(async move {
                    match eviction {
                        Some(eviction) => _ = eviction.run_until_cancelled(serve).await,
                        None => serve.await,
                    }
                }));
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
    stream: TcpStream,
    peer: SocketAddr,
    permit: Option<OwnedSemaphorePermit>,
) {
    // From now on, this thread's runtime watches the socket.
    let mut stream = match stream.into_std().and_then(TcpStream::from_std) {
        Ok(stream) => stream,
        Err(error) => return tracing::warn!(%error, "the proxy cannot accept connections"),
    };
    let client = proxy_protocol::client_of(
        &mut stream,
        peer,
        &port.context.config.grpc.balancers,
        port.context.timings.handshake,
    );
    match port.context.stopping.run_until_cancelled(client).await {
        Some(Ok(Some(client))) => protocols::serve(port, stream, client, permit).await,
        Some(Err(error)) if is_due(&port.header_logged, port.context.timings.warning_interval) => {
            tracing::warn!(%peer, "PROXY protocol: a connection is refused: {error}");
        }
        _ => {}
    }
}
