//! Performs a connection's TLS handshake, and tells HTTP/2 from the classic protocol.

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
use crate::transport::port::Port;
use crate::wire::memory::CONNECTION_BYTES;

/// A classic frame begins with its length, which is below 2^24. HTTP/2 begins with `P`.
const CLASSIC_FIRST_BYTE: u8 = 0;

/// `permit` is `None` beyond `grpcMaxConnections`.
pub(super) async fn serve(
    port: Arc<Port>,
    socket: TcpStream,
    peer: SocketAddr,
    permit: Option<OwnedSemaphorePermit>,
) {
    let context = &port.context;
    let _overhead = context.memory.overhead.charge(CONNECTION_BYTES);
    if permit.is_none() && is_due(&port.limit_logged, context.timings.warning_interval) {
        tracing::warn!(%peer, "{}", port.too_many());
    }
    let opening = timeout(context.timings.handshake, open(&port, socket));
    match context.stopping.run_until_cancelled(opening).await {
        Some(Ok(Ok(Some((stream, CLASSIC_FIRST_BYTE))))) => {
            Box::pin(serve_classic(&port, stream, peer, permit)).await
        }
        Some(Ok(Ok(Some((stream, first_byte))))) => {
            http2::serve(&port, stream, first_byte, peer, permit).await
        }
        Some(Ok(Err(error))) => port.log_failure(peer, &error),
        _ => {}
    }
}

/// The stream and its first byte. `None`: it has ended before, as a balancer's probe does, which is not worth a line in the log.
async fn open(port: &Port, socket: TcpStream) -> io::Result<Option<(Stream, u8)>> {
    socket.set_nodelay(true)?;
    if socket.peek(&mut [0]).await.unwrap_or(0) == 0 {
        return Ok(None);
    }
    let mut stream = match &port.acceptor {
        Some(acceptor) => {
            acceptor
                .accept(socket, port.context.timings.handshake)
                .await?
        }
        None => Stream::Plain(socket),
    };
    let first_byte = stream.read_u8().await.ok();
    Ok(first_byte.map(|byte| (stream, byte)))
}

async fn serve_classic(
    port: &Port,
    stream: Stream,
    peer: SocketAddr,
    permit: Option<OwnedSemaphorePermit>,
) {
    let keys = &port.context.config;
    let client = ClientIdentity {
        address: peer,
        has_verified_certificate: !matches!(stream, Stream::Plain(_))
            && verifies_clients(&keys.tls()),
    };
    let objection = if keys.grpc.gateway_enable {
        permit.is_none().then(|| port.too_many())
    } else {
        let objection = "with gatewayEnable=false this port serves only the gRPC SDKs; other clients need that of a name server";
        port.log_failure(peer, &objection);
        Some(objection.to_owned())
    };
    match FrameStream::of_socket(stream, &[CLASSIC_FIRST_BYTE], &port.gateway.budget) {
        Ok(stream) => relay::serve(port.gateway.clone(), client, stream, objection).await,
        Err(error) => port.log_failure(peer, &error),
    }
}
