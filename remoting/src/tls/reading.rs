//! Reads several TLS records with one system call. By itself, rustls asks the socket for 4 KiB at a time.

use std::io::{self, BufRead};
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::BufMut;
use rustls::ConnectionCommon;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;
use tokio_util::io::poll_read_buf;

use crate::buffer_pool;

/// The largest plaintext of a record (RFC 8446, section 5.1).
const MAX_RECORD_LEN: usize = 16 << 10;

pub(crate) fn poll_read(
    stream: &mut TlsStream<TcpStream>,
    cx: &mut Context<'_>,
    plaintext: &mut ReadBuf<'_>,
) -> Poll<io::Result<()>> {
    let remaining_before = plaintext.remaining();
    match stream {
        TlsStream::Client(stream) => {
            let (socket, session) = stream.get_mut();
            read_records(socket, session, cx, plaintext)?;
        }
        TlsStream::Server(stream) => {
            let (socket, session) = stream.get_mut();
            read_records(socket, session, cx, plaintext)?;
        }
    }
    if plaintext.remaining() < remaining_before {
        return Poll::Ready(Ok(()));
    }
    // Nothing was decrypted: `plaintext` has too little room, no complete record has arrived, or the stream has ended.
    // The ordinary read of tokio-rustls handles those cases.
    Pin::new(stream).poll_read(cx, plaintext)
}

/// Reads from the socket once, and decrypts into `plaintext`. Does nothing unless `plaintext` has room for two records
/// of maximum size. Reads only as much as is sure to fit, so that a connection needs no buffer of its own.
fn read_records<Side>(
    socket: &mut TcpStream,
    session: &mut ConnectionCommon<Side>,
    cx: &mut Context<'_>,
    plaintext: &mut ReadBuf<'_>,
) -> io::Result<()> {
    // Keep room for one more record: the first new byte may complete a record that began in an earlier read.
    let read_limit = plaintext.remaining().saturating_sub(MAX_RECORD_LEN);
    if read_limit < MAX_RECORD_LEN || !session.wants_read() {
        return Ok(());
    }
    let size_class = buffer_pool::class_above(read_limit);
    let mut encrypted = buffer_pool::take(size_class);
    if poll_read_buf(
        Pin::new(socket),
        cx,
        &mut (&mut encrypted).limit(read_limit),
    )?
    .is_ready()
    {
        decrypt(&encrypted, session, plaintext)?;
    }
    buffer_pool::recycle(encrypted);
    Ok(())
}

fn decrypt<Side>(
    mut encrypted: &[u8],
    session: &mut ConnectionCommon<Side>,
    plaintext: &mut ReadBuf<'_>,
) -> io::Result<()> {
    // After the peer's close_notify, rustls accepts no more input: `read_tls` returns 0, which ends the loop.
    while !encrypted.is_empty() && session.read_tls(&mut encrypted)? > 0 {
        session
            .process_new_packets()
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        let mut reader = session.reader();
        while let Ok(chunk @ [_, ..]) = reader.fill_buf() {
            let len = chunk.len();
            plaintext.put_slice(chunk);
            reader.consume(len);
        }
    }
    Ok(())
}
