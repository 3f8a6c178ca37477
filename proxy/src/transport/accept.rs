//! The proxy's accept loop. Applies the connection limit, assigns each connection to a thread, and reads the client's
//! address from a load balancer's PROXY protocol header.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use minimq_common::unidentified::UnidentifiedConnections;
use minimq_remoting::Listener;
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::task::TaskTracker;

use crate::transport::port::ProxyState;
use crate::transport::threads::ConnectionThreads;
use crate::transport::{protocols, proxy_protocol};

/// Spawns the loop that accepts connections until the proxy stops. Waiting on `tasks` waits for that loop and for all
/// connections.
pub(crate) fn start_accepting(proxy: Arc<ProxyState>, listener: Listener, tasks: TaskTracker) {
    let accept_loop_token = tasks.token();
    tokio::spawn(async move {
        let context = &proxy.context;
        let mut threads = ConnectionThreads::new();
        let accepting = accept(&proxy, listener, &tasks, &mut threads);
        context.stopping.run_until_cancelled(accepting).await;
        // A long poll at a broker may outlive the client call that started it. If the poll then gets messages, the
        // proxy has to hand them back to the broker. So keep the connection threads running until the answers to such
        // polls are overdue.
        let poll_drain_time = context.timings.poll + context.timings.poll_grace;
        drop((proxy, accept_loop_token));
        tasks.wait().await;
        tokio::time::sleep(poll_drain_time).await;
        drop(threads);
    });
}

async fn accept(
    proxy: &Arc<ProxyState>,
    listener: Listener,
    tasks: &TaskTracker,
    threads: &mut ConnectionThreads,
) {
    let mut over_limit = UnidentifiedConnections::default();
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
                let permit = proxy.connection_permits.clone().try_acquire_owned().ok();
                // A connection beyond the limit is still served briefly, so that its client gets an error with the
                // reason. The `eviction` token ends it early if too many such connections pile up.
                let eviction = permit.is_none().then(|| over_limit.add());
                let serve = serve(proxy.clone(), stream, peer, permit);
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
                tokio::time::sleep(proxy.context.timings.accept_backoff).await;
            }
        }
    }
}

/// `permit` is `None` if the connection exceeds the limit.
async fn serve(
    proxy: Arc<ProxyState>,
    stream: TcpStream,
    peer: SocketAddr,
    permit: Option<OwnedSemaphorePermit>,
) {
    // The socket was accepted on another thread, so move it to this thread's runtime.
    let mut stream = match stream.into_std().and_then(TcpStream::from_std) {
        Ok(stream) => stream,
        Err(error) => return tracing::warn!(%error, "the proxy cannot accept connections"),
    };
    let reading_address = proxy_protocol::read_client_address(
        &mut stream,
        peer,
        &proxy.context.config.grpc.balancers,
        proxy.context.timings.handshake,
    );
    match proxy
        .context
        .stopping
        .run_until_cancelled(reading_address)
        .await
    {
        Some(Ok(Some(client))) => protocols::serve(proxy, stream, client, permit).await,
        Some(Err(error)) => proxy.record_header_refusal(peer, &error),
        // The proxy is stopping, or the peer has sent nothing.
        None | Some(Ok(None)) => {}
    }
}
