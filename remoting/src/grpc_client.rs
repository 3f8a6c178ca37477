//! Detects a gRPC client that has connected to a remoting port by mistake, so that the server can log the right port.
//! The client's own errors do not reveal the mistake.

use std::io;
use std::sync::atomic::{AtomicU16, Ordering};

use tokio::net::TcpStream;

/// How HTTP/2 begins without TLS (RFC 9113, section 3.4).
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2";
/// First byte of a TLS connection.
const TLS_HANDSHAKE: u8 = 0x16;
/// Enough bytes for a TLS ClientHello.
const PEEK_LEN: usize = 4096;

/// The port of this process's gRPC proxy; 0 if it has none.
static PROXY_PORT: AtomicU16 = AtomicU16::new(0);

/// Sets the gRPC port that the warning recommends.
pub fn name_proxy_port(port: u16) {
    PROXY_PORT.store(port, Ordering::Relaxed);
}

pub(crate) fn wrong_port_warning() -> String {
    let port = match PROXY_PORT.load(Ordering::Relaxed) {
        0 => "that of `mqproxy` or `mqbroker --enable-proxy`, 8081 by default".to_owned(),
        port => format!("that of the proxy, {port}"),
    };
    format!(
        "a gRPC client, such as an SDK of RocketMQ 5.x, has connected to the wrong port: it needs {port}"
    )
}

/// Waits for the first bytes of the connection, and leaves them unread.
pub(crate) async fn is_grpc_client(stream: &TcpStream) -> io::Result<bool> {
    let mut first = [0];
    stream.peek(&mut first).await?;
    if first != [TLS_HANDSHAKE] && first != [HTTP2_PREFACE[0]] {
        return Ok(false);
    }
    let mut bytes = vec![0; PEEK_LEN];
    let len = stream.peek(&mut bytes).await?;
    Ok(bytes.starts_with(HTTP2_PREFACE) || offers_http2(&bytes[..len]))
}

/// Whether a TLS ClientHello offers `h2` in its ALPN extension (RFC 7301). This function does not parse the message,
/// but scans it for the start of the extension. That start is three big-endian `u16`s: the type (16), the extension's
/// length, and the length of the protocol list (2 less). Each name in the list is prefixed with its length.
fn offers_http2(client_hello: &[u8]) -> bool {
    (0..client_hello.len()).any(|at| match &client_hello[at..] {
        [0, 16, 0, len, 0, list_len, rest @ ..] if len.checked_sub(2) == Some(*list_len) => {
            let list = rest.get(..usize::from(*list_len)).unwrap_or_default();
            list.windows(3).any(|name| name == b"\x02h2")
        }
        _ => false,
    })
}
