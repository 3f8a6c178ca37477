//! Performs the TLS handshake of a connection to the proxy, and detects its protocol by the first byte: gRPC over
//! HTTP/2, or RocketMQ's classic remoting protocol, which the gateway relays.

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

/// A classic frame begins with its length, which is below 2^24. HTTP/2 begins with `P`.
const CLASSIC_FIRST_BYTE: u8 = 0;

/// Serves a connection. `permit` is `None` if it is over the limit `grpcMaxConnections`.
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
    // From the outside in: the proxy is not stopping, there was no timeout, no I/O error, and the peer has sent data.
    match context.stopping.run_until_cancelled(opening).await {
        Some(Ok(Ok(Some((stream, CLASSIC_FIRST_BYTE))))) => {
            Box::pin(serve_classic(&proxy, stream, peer, permit)).await
        }
        Some(Ok(Ok(Some((stream, first_byte))))) => {
            http2::serve(&proxy, stream, first_byte, peer, permit).await
        }
        Some(Ok(Err(error))) => proxy.log_failure(peer, &error),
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

async fn serve_classic(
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
        proxy.log_failure(peer, &refusal_reason);
        Some(refusal_reason.to_owned())
    };
    match FrameStream::from_socket(stream, &[CLASSIC_FIRST_BYTE], &proxy.gateway.budget) {
        Ok(stream) => relay::serve(proxy.gateway.clone(), client, stream, refusal_reason).await,
        Err(error) => proxy.log_failure(peer, &error),
    }
}
