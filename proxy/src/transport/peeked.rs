//! A stream wrapper that replays the bytes that were read to detect the protocol. It also corrects two behaviours of
//! hyper that no setting changes.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use minimq_remoting::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::transport::authority::AuthorityRewriter;

pub(crate) struct Peeked {
    pub(super) first_bytes: Vec<u8>,
    pub(super) stream: Stream,
    pub(super) correction: Correction,
}

pub(super) enum Correction {
    None,
    /// For HTTP/2: rewrites `:authority` as the bytes are read.
    Authority(AuthorityRewriter),
    /// For HTTP/1.1: withholds hyper's own answer to a request that it cannot parse, because that answer gives no
    /// reason.
    WithholdEmptyRefusal,
    /// hyper's answer has been withheld. The connection stays open, so that the proxy can send its own answer.
    RefusalWithheld,
}

impl Peeked {
    /// Whether to withhold `bytes` as hyper's own refusal, which is recognised by the header `content-length: 0`. The
    /// proxy's answers never match, because all have a body. A JSON body cannot imitate that header, because it has no
    /// raw `\r\n`.
    fn withholds(&mut self, bytes: &[u8]) -> bool {
        let withholds = matches!(self.correction, Correction::WithholdEmptyRefusal)
            && bytes.starts_with(b"HTTP/1.1 4")
            && str::from_utf8(bytes).is_ok_and(|head| head.contains("\r\ncontent-length: 0\r\n"));
        if withholds {
            self.correction = Correction::RefusalWithheld;
        }
        withholds
    }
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
        if let Correction::Authority(rewriter) = &mut self.correction {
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
        if self.withholds(bytes) {
            return Poll::Ready(Ok(bytes.len()));
        }
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let [bytes] = parts
            && self.withholds(bytes)
        {
            return Poll::Ready(Ok(bytes.len()));
        }
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if matches!(self.correction, Correction::RefusalWithheld) {
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
