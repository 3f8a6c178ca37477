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
const LARGEST_RECORD: usize = 16 << 10;

/// As [`AsyncRead::poll_read`].
pub(crate) fn poll_read(
    stream: &mut TlsStream<TcpStream>,
    cx: &mut Context<'_>,
    plain: &mut ReadBuf<'_>,
) -> Poll<io::Result<()>> {
    let room = plain.remaining();
    match stream {
        TlsStream::Client(stream) => {
            let (socket, session) = stream.get_mut();
            read_records(socket, session, cx, plain)?;
        }
        TlsStream::Server(stream) => {
            let (socket, session) = stream.get_mut();
            read_records(socket, session, cx, plain)?;
        }
    }
    if plain.remaining() < room {
        return Poll::Ready(Ok(()));
    }
    // Small buffers, waiting and the end of the stream are left to the library.
    Pin::new(stream).poll_read(cx, plain)
}

/// Decrypts what has arrived into `plain`, if that is large. Takes only as much from the socket as is sure to fit, so that a
/// connection needs no buffer of its own.
fn read_records<Side>(
    socket: &mut TcpStream,
    session: &mut ConnectionCommon<Side>,
    cx: &mut Context<'_>,
    plain: &mut ReadBuf<'_>,
) -> io::Result<()> {
    // The first new byte may complete a record that began in an earlier read.
    let room = plain.remaining().saturating_sub(LARGEST_RECORD);
    if room < LARGEST_RECORD || !session.wants_read() {
        return Ok(());
    }
    let mut encrypted = buffer_pool::take(buffer_pool::class_above(room));
    if poll_read_buf(Pin::new(socket), cx, &mut (&mut encrypted).limit(room))?.is_ready() {
        decrypt(&encrypted, session, plain)?;
    }
    buffer_pool::recycle(encrypted);
    Ok(())
}

fn decrypt<Side>(
    mut encrypted: &[u8],
    session: &mut ConnectionCommon<Side>,
    plain: &mut ReadBuf<'_>,
) -> io::Result<()> {
    // rustls takes nothing after the peer's notice that it closes.
    while !encrypted.is_empty() && session.read_tls(&mut encrypted)? > 0 {
        session
            .process_new_packets()
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        let mut reader = session.reader();
        while let Ok(text @ [_, ..]) = reader.fill_buf() {
            let len = text.len();
            plain.put_slice(text);
            reader.consume(len);
        }
    }
    Ok(())
}
