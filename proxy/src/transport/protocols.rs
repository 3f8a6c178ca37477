//! Performs the TLS handshake of a connection to the proxy, and detects its protocol by the first byte. The proxy
//! serves gRPC over HTTP/2 itself. Clients of RocketMQ's remoting protocol go to its gateway, which relays them to the
//! servers.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use minimq_remoting::internal::{FrameStream, verifies_clients};
use minimq_remoting::{Stream, is_due};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

use crate::gateway::relay;
use crate::gateway::shared::ClientIdentity;
use crate::transport::http2;
use crate::transport::port::ProxyState;
use crate::wire::memory::CONNECTION_BYTES;

/// A remoting frame begins with its 4-byte big-endian length, which is below 2^24, so its first byte is 0. HTTP/2
/// begins with `P`.
const REMOTING_FIRST_BYTE: u8 = 0;

/// Serves a connection. `permit` is `None` if the connection exceeds `grpcMaxConnections`; its requests are then
/// refused.
pub(super) async fn serve(
    proxy: Arc<ProxyState>,
    socket: TcpStream,
    peer: SocketAddr,
    permit: Option<OwnedSemaphorePermit>,
) {
    let context = &proxy.context;
    let _overhead = context.memory.overhead.charge(CONNECTION_BYTES);
    if permit.is_none() && is_due(&proxy.last_limit_warning, context.timings.warning_interval) {
        tracing::warn!(%peer, "{}", proxy.connection_limit_message());
    }
    let opening = timeout(context.timings.handshake, open(&proxy, socket));
    // The four layers of `Some(Ok(Ok(Some(..))))` mean: the proxy is not stopping, the handshake did not time out,
    // there was no I/O error, and the peer has sent data.
    match context.stopping.run_until_cancelled(opening).await {
        Some(Ok(Ok(Some((stream, REMOTING_FIRST_BYTE))))) => {
            Box::pin(serve_remoting(&proxy, stream, peer, permit)).await
        }
        Some(Ok(Ok(Some((stream, first_byte))))) => {
            http2::serve(&proxy, stream, first_byte, peer, permit).await
        }
        Some(Ok(Err(error))) => proxy.log_connection_failure(peer, &error),
        _ => {}
    }
}

/// Does the handshake, and returns the stream and its first byte. `None` if the peer closes before sending data, as a
/// load balancer's probe does.
async fn open(proxy: &ProxyState, socket: TcpStream) -> io::Result<Option<(Stream, u8)>> {
    socket.set_nodelay(true)?;
    if socket.peek(&mut [0]).await.unwrap_or(0) == 0 {
        return Ok(None);
    }
    let mut stream = match &proxy.acceptor {
        Some(acceptor) => {
            acceptor
                .accept(socket, proxy.context.timings.handshake)
                .await?
        }
        None => Stream::Plain(socket),
    };
    let first_byte = stream.read_u8().await.ok();
    Ok(first_byte.map(|byte| (stream, byte)))
}

/// Hands a remoting client to the gateway. With a `refusal_reason`, the gateway answers with that error instead of
/// relaying.
async fn serve_remoting(
    proxy: &ProxyState,
    stream: Stream,
    peer: SocketAddr,
    permit: Option<OwnedSemaphorePermit>,
) {
    let config = &proxy.context.config;
    let client = ClientIdentity {
        address: peer,
        has_verified_certificate: !matches!(stream, Stream::Plain(_))
            && verifies_clients(&config.tls()),
    };
    let refusal_reason = if config.grpc.gateway_enable {
        permit.is_none().then(|| proxy.connection_limit_message())
    } else {
        let refusal_reason = "with gatewayEnable=false this port serves only the gRPC SDKs; other clients need that of a name server";
        proxy.log_connection_failure(peer, &refusal_reason);
        Some(refusal_reason.to_owned())
    };
    match FrameStream::from_socket(stream, &[REMOTING_FIRST_BYTE], &proxy.gateway.budget) {
        Ok(stream) => relay::serve(proxy.gateway.clone(), client, stream, refusal_reason).await,
        Err(error) => proxy.log_connection_failure(peer, &error),
    }
}
