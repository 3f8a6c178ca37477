//! Reads and writes frames on a connection between a slave and its master.

use std::io;
use std::io::IoSlice;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::Instant;

use crate::base::LogStream;

use super::frame::{BadFrame, Frame, LONGEST_JOIN, LONGEST_PAYLOAD};

pub(super) type ReadHalf<'s> = tokio::io::ReadHalf<&'s mut LogStream>;
pub(super) type WriteHalf<'s> = tokio::io::WriteHalf<&'s mut LogStream>;

/// Why the connection failed. "It" is the other side.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectionError {
    #[error("it closed the connection")]
    Closed,
    #[error("the connection failed: {0}")]
    Io(#[from] io::Error),
    #[error("it sent nothing for {0:?} (haHousekeepingInterval)")]
    Silent(Duration),
    #[error(transparent)]
    BadFrame(#[from] BadFrame),
    #[error("it did not send {0}, but something else")]
    Unexpected(&'static str),
}

/// Appends the bytes that arrive next to `buffer`. The other side has to send some before `until`, when `limit` is over.
pub(super) async fn read(
    reading: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
    (until, limit): (Instant, Duration),
) -> Result<(), ConnectionError> {
    buffer.reserve(1024);
    let read = tokio::time::timeout_at(until, reading.read_buf(buffer));
    match read.await.map_err(|_| ConnectionError::Silent(limit))?? {
        0 => Err(ConnectionError::Closed),
        _ => Ok(()),
    }
}

/// Reads frames; holds the received bytes of a frame that is not complete yet.
#[derive(Debug)]
pub(super) struct FrameReader {
    received: BytesMut,
    longest: usize,
}

impl Default for FrameReader {
    fn default() -> Self {
        Self {
            received: BytesMut::new(),
            longest: LONGEST_PAYLOAD,
        }
    }
}

impl FrameReader {
    /// For the frames of a slave, which anybody may send.
    pub(super) fn of_slave() -> Self {
        Self {
            longest: LONGEST_JOIN,
            ..Self::default()
        }
    }

    /// The next frame. The other side has to send all of it within `limit`, so that it cannot stay by sending a byte now and then.
    /// Cancelling the future loses no bytes.
    pub(super) async fn next(
        &mut self,
        reading: &mut (impl AsyncRead + Unpin),
        limit: Duration,
    ) -> Result<Frame, ConnectionError> {
        let until = Instant::now() + limit;
        loop {
            if let Some(frame) = Frame::decode_within(&mut self.received, self.longest)? {
                return Ok(frame);
            }
            read(reading, &mut self.received, (until, limit)).await?;
        }
    }
}

/// Writes a frame.
pub(super) async fn send(writing: &mut (impl AsyncWrite + Unpin), frame: &Frame) -> io::Result<()> {
    let (header, payload) = frame.encode();
    write_all(writing, &mut [&header[..], &payload].map(IoSlice::new)).await
}

/// Writes an offset, as RocketMQ's slaves do.
pub(super) async fn send_offset(
    writing: &mut (impl AsyncWrite + Unpin),
    offset: i64,
) -> io::Result<()> {
    write_all(writing, &mut [IoSlice::new(&offset.to_be_bytes())]).await
}

/// Writes all slices with as few system calls as possible. The first slice must not be empty.
pub(super) async fn write_all(
    writing: &mut (impl AsyncWrite + Unpin),
    mut rest: &mut [IoSlice<'_>],
) -> io::Result<()> {
    while !rest.is_empty() {
        match writing.write_vectored(rest).await? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            written => IoSlice::advance_slices(&mut rest, written),
        }
    }
    writing.flush().await
}
