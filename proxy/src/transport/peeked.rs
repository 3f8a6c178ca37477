//! A connection whose first bytes were read in order to detect its protocol, and are read again.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use minimq_remoting::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::transport::authority::AuthorityRewriter;

pub(crate) struct Peeked {
    pub(super) first_bytes: Vec<u8>,
    pub(super) stream: Stream,
    /// Set for HTTP/2. It changes the bytes as they are read.
    pub(super) rewriter: Option<AuthorityRewriter>,
}

impl AsyncRead for Peeked {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let already_filled = buffer.filled().len();
        if self.first_bytes.is_empty() {
            ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        } else {
            let len = self.first_bytes.len().min(buffer.remaining());
            buffer.put_slice(self.first_bytes.drain(..len).as_slice());
        }
        if let Some(rewriter) = &mut self.rewriter {
            rewriter.rewrite(&mut buffer.filled_mut()[already_filled..]);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Peeked {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
