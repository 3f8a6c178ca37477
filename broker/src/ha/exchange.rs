//! Socket I/O for the replication connection.

use std::io;
use std::io::IoSlice;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::Instant;

use crate::base::LogStream;

use super::frame::{BadFrame, Frame, MAX_JOIN_LEN, MAX_PAYLOAD_LEN};

pub(super) type ReadHalf<'s> = tokio::io::ReadHalf<&'s mut LogStream>;
pub(super) type WriteHalf<'s> = tokio::io::WriteHalf<&'s mut LogStream>;

/// In the messages, "it" is the peer.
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

/// Reads more bytes into `buffer`, or fails at `deadline`. `timeout` is only for the error message.
pub(super) async fn read(
    reader: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
    (deadline, timeout): (Instant, Duration),
) -> Result<(), ConnectionError> {
    buffer.reserve(1024);
    let read = tokio::time::timeout_at(deadline, reader.read_buf(buffer));
    match read.await.map_err(|_| ConnectionError::Silent(timeout))?? {
        0 => Err(ConnectionError::Closed),
        _ => Ok(()),
    }
}

#[derive(Debug)]
pub(super) struct FrameReader {
    received: BytesMut,
    max_payload_len: usize,
}

impl Default for FrameReader {
    fn default() -> Self {
        Self {
            received: BytesMut::new(),
            max_payload_len: MAX_PAYLOAD_LEN,
        }
    }
}

impl FrameReader {
    /// The payload limit is low, because the peer may be unauthenticated.
    pub(super) fn for_slave_frames() -> Self {
        Self {
            max_payload_len: MAX_JOIN_LEN,
            ..Self::default()
        }
    }

    /// The whole frame has to arrive within `timeout`, so that a peer cannot keep the connection open by trickling
    /// bytes. Cancelling the future loses no bytes.
    pub(super) async fn next(
        &mut self,
        reader: &mut (impl AsyncRead + Unpin),
        timeout: Duration,
    ) -> Result<Frame, ConnectionError> {
        let deadline = Instant::now() + timeout;
        loop {
            if let Some(frame) = Frame::decode_with_limit(&mut self.received, self.max_payload_len)?
            {
                return Ok(frame);
            }
            read(reader, &mut self.received, (deadline, timeout)).await?;
        }
    }
}

pub(super) async fn send(writer: &mut (impl AsyncWrite + Unpin), frame: &Frame) -> io::Result<()> {
    let (header, payload) = frame.encode();
    write_all(writer, &mut [&header[..], &payload].map(IoSlice::new)).await
}

pub(super) async fn send_offset(
    writer: &mut (impl AsyncWrite + Unpin),
    offset: i64,
) -> io::Result<()> {
    write_all(writer, &mut [IoSlice::new(&offset.to_be_bytes())]).await
}

/// Writes all slices with as few system calls as possible. The first slice must not be empty.
pub(super) async fn write_all(
    writer: &mut (impl AsyncWrite + Unpin),
    mut unwritten: &mut [IoSlice<'_>],
) -> io::Result<()> {
    while !unwritten.is_empty() {
        match writer.write_vectored(unwritten).await? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            written => IoSlice::advance_slices(&mut unwritten, written),
        }
    }
    writer.flush().await
}
