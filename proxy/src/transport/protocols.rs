//! Performs the TLS handshake of a connection, and detects its protocol by the first bytes.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use minimq_remoting::{FrameStream, Stream, is_due, verifies_clients};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

use crate::gateway::relay;
use crate::gateway::shared::ClientIdentity;
use crate::transport::connection::Connection;
use crate::transport::peeked::{Correction, Peeked};
use crate::transport::port::ProxyState;
use crate::transport::{balancer_check, http1, http2};
use crate::wire::memory::CONNECTION_BYTES;

/// A remoting frame begins with its 4-byte big-endian length. The length is below 2^24, so the first byte is 0.
const REMOTING_FIRST_BYTE: u8 = 0;

enum Protocol {
    Remoting,
    Http1,
    Http2,
}

impl Protocol {
    fn of(first_bytes: &[u8]) -> Self {
        match first_bytes {
            [REMOTING_FIRST_BYTE] => Self::Remoting,
            // HTTP/2 begins with `PRI`, and HTTP/1.1 with a method, such as `POST`. So a `P` needs a second byte.
            b"PR" => Self::Http2,
            [b'A'..=b'Z' | b'a'..=b'z', ..] => Self::Http1,
            // Anything else goes to the HTTP/2 server too, which reports it as an error.
            _ => Self::Http2,
        }
    }
}

/// `permit` is `None` if the connection exceeds `grpcMaxConnections`; its requests are then refused.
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
    // `Some(Ok(Ok(Some(..))))` means, from the outside in: the proxy is not stopping, the handshake did not time out,
    // there was no I/O error, and `open` has left a connection to serve.
    let peeked = match context.stopping.run_until_cancelled(opening).await {
        Some(Ok(Ok(Some(peeked)))) => peeked,
        Some(Ok(Err(error))) => return proxy.log_connection_failure(peer, &error),
        _ => return,
    };
    let is_encrypted = !matches!(peeked.stream, Stream::Plain(_));
    let connection = |permit| Connection::new(proxy.clone(), peer, is_encrypted, permit);
    match Protocol::of(&peeked.first_bytes) {
        Protocol::Remoting => Box::pin(serve_remoting(&proxy, peeked.stream, peer, permit)).await,
        Protocol::Http1 => Box::pin(http1::serve(&connection(permit), peeked)).await,
        Protocol::Http2 => Box::pin(http2::serve(&connection(permit), peeked)).await,
    }
}

/// Returns `None` for a load balancer's health check, or if the peer closes before its protocol is known.
async fn open(proxy: &ProxyState, socket: TcpStream) -> io::Result<Option<Peeked>> {
    socket.set_nodelay(true)?;
    let mut request_start = [0; balancer_check::REQUEST_START.len()];
    if socket.peek(&mut request_start).await.unwrap_or(0) == 0 {
        return Ok(None);
    }
    if request_start == balancer_check::REQUEST_START {
        // A balancer may disconnect at any moment, so errors are not logged.
        let _ = balancer_check::answer(socket, &proxy.gateway.dismissal).await;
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
    let mut first_bytes = Vec::new();
    while matches!(*first_bytes, [] | [b'P']) {
        let Ok(byte) = stream.read_u8().await else {
            return Ok(None);
        };
        first_bytes.push(byte);
    }
    Ok(Some(Peeked {
        first_bytes,
        stream,
        correction: Correction::None,
    }))
}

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
        let refusal_reason = "with gatewayEnable=false this port serves only the gRPC SDKs and HTTP; other clients \
            need that of a name server";
        proxy.log_connection_failure(peer, &refusal_reason);
        Some(refusal_reason.to_owned())
    };
    let already_read = [REMOTING_FIRST_BYTE];
    match FrameStream::from_socket(stream, &already_read, &proxy.gateway.budget) {
        Ok(stream) => relay::serve(proxy.gateway.clone(), client, stream, refusal_reason).await,
        Err(error) => proxy.log_connection_failure(peer, &error),
    }
}
