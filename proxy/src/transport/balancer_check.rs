//! Answers `GET /servingz`, by which a TCP balancer learns whether to keep clients at this port.
//!
//! `/readyz` is unsuitable for this: it also fails while a node shuts down cleanly or has a full disk, so the balancer
//! would cut off clients that are being served. `/servingz` is answered without TLS, and even at the connection limit,
//! so that it works with any settings. The answer reveals only whether the node is cut off.

use std::io;

use minimq_protocol::report::health::DismissalCause;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::dismissal::Dismissal;

/// A check comes in one packet, so a single peek at the socket recognises this prefix.
pub(super) const REQUEST_START: &[u8] = b"GET /servingz ";
const MAX_REQUEST_BYTES: usize = 1024;

pub(super) async fn answer(mut socket: TcpStream, dismissal: &Dismissal) -> io::Result<()> {
    // Read the request first, because closing a socket with unread bytes would reset the connection.
    let _ = socket.read(&mut vec![0; MAX_REQUEST_BYTES]).await?;
    let status = if dismissal.cause() == Some(DismissalCause::CutOff) {
        "503 Service Unavailable"
    } else {
        "200 OK"
    };
    let response = format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
    socket.write_all(response.as_bytes()).await
}
