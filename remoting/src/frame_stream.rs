//! [`FrameStream`]: a connection that reads and writes whole frames without parsing them. The proxy uses it to relay
//! frames between clients and servers.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use minimq_protocol::wire::frame::MAX_FRAME_LEN;
use tokio::io::{AsyncWrite, AsyncWriteExt, DuplexStream};
use tokio_util::io::poll_read_buf;

use crate::budget::{Budget, Budgets};
use crate::frame_buffer::{FrameBuffer, MAX_SLICES};
use crate::reader::{BudgetExhausted, Reader};
use crate::stream::{SocketOrPipe, Stream, set_reset_on_close};

/// A memory budget that many streams share.
#[derive(Debug)]
pub struct FrameBudget(Arc<Budgets>);

impl FrameBudget {
    /// `limit` applies separately to unwritten bytes and to partly received frames. The limit for partly received
    /// frames is at least the maximum size of a frame.
    pub fn new(limit: usize) -> Self {
        Self(Arc::new(Budgets {
            partial_frames: Budget::new(limit.max(MAX_FRAME_LEN)),
            queued: Budget::new(limit),
        }))
    }

    /// Whether the unwritten bytes have reached the limit.
    pub fn is_full(&self) -> bool {
        self.0.queued.is_full()
    }

    /// The unwritten bytes plus the bytes of partly received frames.
    pub fn used(&self) -> usize {
        self.0.partial_frames.used() + self.0.queued.used()
    }
}

/// Frames that wait to be written, and count against a budget.
pub struct FrameQueue {
    frames: FrameBuffer,
    budgets: Arc<Budgets>,
}

impl FrameQueue {
    const HIGH_WATERMARK: usize = 256 << 10;

    /// An empty queue.
    pub fn new(budget: &FrameBudget) -> Self {
        Self {
            frames: FrameBuffer::new(),
            budgets: budget.0.clone(),
        }
    }

    /// Appends an encoded frame.
    pub fn push(&mut self, frame: &Bytes) {
        self.budgets.queued.force_reserve(frame.len());
        self.frames.push_encoded(frame);
    }

    /// Moves all frames of `other`, which must share this queue's budget, to the end of this queue.
    pub fn append(&mut self, other: &mut Self) {
        debug_assert!(Arc::ptr_eq(&self.budgets, &other.budgets));
        self.frames.append(&mut other.frames);
    }

    /// Discards all frames.
    pub fn clear(&mut self) {
        self.budgets.queued.release(self.frames.len());
        self.frames.clear();
    }

    /// Whether no frame waits.
    pub fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    /// Whether the caller must stop adding frames, because the queue is long or the shared budget is used up. An empty
    /// queue is never congested, so that every stream can make progress.
    pub fn is_congested(&self) -> bool {
        self.frames.len() >= Self::HIGH_WATERMARK
            || !self.is_empty() && self.budgets.queued.is_full()
    }
}

impl Drop for FrameQueue {
    fn drop(&mut self) {
        self.clear();
    }
}

/// A socket or pipe with its buffers.
pub struct FrameStream {
    stream: SocketOrPipe,
    reader: Reader,
    /// What [`FrameStream::poll_flush`] writes.
    pub output: FrameQueue,
    written_bytes: u64,
}

impl From<BudgetExhausted> for io::Error {
    fn from(BudgetExhausted { frame_len }: BudgetExhausted) -> Self {
        let cause =
            format!("too many incomplete frames leave no room for one of {frame_len} bytes");
        Self::new(io::ErrorKind::OutOfMemory, cause)
    }
}

impl FrameStream {
    /// Wraps a socket. `prefix` has the bytes that were already read from it.
    ///
    /// # Errors
    /// The budget for partly received frames has no room.
    pub fn from_socket(socket: Stream, prefix: &[u8], budget: &FrameBudget) -> io::Result<Self> {
        let mut stream = Self::new(SocketOrPipe::Left(socket), budget);
        stream.reader.prepare_read()?.extend_from_slice(prefix);
        Ok(stream)
    }

    /// Wraps a pipe to a server in the same process.
    pub fn from_pipe(pipe: DuplexStream, budget: &FrameBudget) -> Self {
        Self::new(SocketOrPipe::Right(pipe), budget)
    }

    fn new(stream: SocketOrPipe, budget: &FrameBudget) -> Self {
        Self {
            stream,
            reader: Reader::new(MAX_FRAME_LEN, budget.0.clone()),
            output: FrameQueue::new(budget),
            written_bytes: 0,
        }
    }

    /// Makes the system reset the connection when the stream is dropped, or when the process dies.
    pub fn reset_on_drop(&self) {
        set_reset_on_close(&self.stream, true);
    }

    /// The number of bytes written so far.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// The next frame, as a slice of the read buffer. The end of the connection is returned as an error.
    pub fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Bytes>> {
        loop {
            let frame = self.reader.next_frame();
            if let Some(frame) =
                frame.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?
            {
                return Poll::Ready(Ok(frame));
            }
            let buffer = self.reader.prepare_read()?;
            let room = buffer.capacity() - buffer.len();
            match poll_read_buf(Pin::new(&mut self.stream), cx, buffer)? {
                Poll::Ready(0) => return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
                Poll::Ready(read) => self.reader.record_read(read, room),
                Poll::Pending => {
                    self.reader.shrink_when_idle()?;
                    return Poll::Pending;
                }
            }
        }
    }

    /// Writes the queued frames. A write error discards them and is not returned, so that the caller can still read the
    /// peer's last frames. `poll_frame` reports the failure after those frames.
    pub fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while !self.output.is_empty() {
            let mut slices = [IoSlice::new(&[]); MAX_SLICES];
            let slice_count = self.output.frames.slices(&mut slices);
            match ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, &slices[..slice_count]))
            {
                Ok(0) | Err(_) => self.output.clear(),
                Ok(written) => {
                    self.output.frames.advance(written);
                    self.output.budgets.queued.release(written);
                    self.written_bytes += written as u64;
                }
            }
        }
        Pin::new(&mut self.stream).poll_flush(cx).map(drop)
    }

    /// Writes the output, and waits for the next frame.
    ///
    /// # Errors
    /// The connection has ended, or does not carry frames.
    pub async fn next_frame(&mut self) -> io::Result<Bytes> {
        poll_fn(|cx| self.poll_flush(cx)).await;
        poll_fn(|cx| self.poll_frame(cx)).await
    }

    /// Writes the queued frames, shuts down the write half, and discards input until the peer closes too. Dropping a
    /// socket with unread input would reset the connection, and lose the bytes not yet sent.
    pub async fn close(mut self) {
        // Undo any `reset_on_drop`.
        set_reset_on_close(&self.stream, false);
        poll_fn(|cx| self.poll_flush(cx)).await;
        let _ = self.stream.shutdown().await;
        let _ = tokio::io::copy(&mut self.stream, &mut tokio::io::sink()).await;
    }
}
