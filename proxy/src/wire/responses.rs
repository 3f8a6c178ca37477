//! Encodes the responses of one connection, and counts them until they are written to it.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{BufMut, Bytes};
use futures_util::stream::{BoxStream, StreamExt};
use minimq_common::internal::{ByteCount, Charge};
use parking_lot::Mutex;
use prost::Message;

use crate::wire::memory::Memory;
use crate::wire::status::{Refusal, Result, code};

/// One connection may take this fraction of the limit, so that a client that does not read leaves room for the others.
const SHARE: u64 = 4;
/// A call may always have one response of this size. It costs less than the call itself.
const SMALL: usize = 4 << 10;
/// The flag of compression, and the length.
const PREFIX_LEN: usize = 5;

/// The messages of a response.
pub(crate) enum Frames {
    /// `None` once it is taken.
    One(Option<Bytes>),
    /// An error ends the response with that status of gRPC.
    Stream(BoxStream<'static, tonic::Result<Bytes>>),
}

impl Frames {
    pub(crate) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<tonic::Result<Bytes>>> {
        match self {
            Self::One(frame) => Poll::Ready(frame.take().map(Ok)),
            Self::Stream(frames) => frames.poll_next_unpin(cx),
        }
    }
}

pub(crate) struct Responses {
    limit: u64,
    of_proxy: ByteCount,
    of_connection: ByteCount,
    /// Each response of the present period has a clone.
    period: Mutex<Arc<()>>,
}

/// HTTP/2 drops this when the last byte is written.
struct Unread {
    bytes: Vec<u8>,
    _charges: [Charge; 2],
    _period: Arc<()>,
}

impl AsRef<[u8]> for Unread {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Appends a message as gRPC frames it.
pub(crate) fn append(message: &impl Message, out: &mut Vec<u8>) {
    let len = message.encoded_len();
    out.reserve(PREFIX_LEN + len);
    out.put_u8(0);
    out.put_u32(len as u32);
    message.encode_raw(out);
}

impl Responses {
    pub(crate) fn new(memory: &Memory) -> Self {
        Self {
            limit: memory.limit,
            of_proxy: memory.responses.clone(),
            of_connection: ByteCount::default(),
            period: Mutex::default(),
        }
    }

    pub(crate) fn encode(&self, message: &impl Message) -> Bytes {
        let mut bytes = Vec::new();
        append(message, &mut bytes);
        self.counted(bytes)
    }

    /// A response of one message.
    pub(crate) fn one(&self, message: &impl Message) -> Frames {
        Frames::One(Some(self.encode(message)))
    }

    /// For a response that may be large, to a call that can be repeated without harm.
    pub(crate) fn one_if_room(&self, message: &impl Message) -> Result<Frames> {
        self.check_room_for(message.encoded_len())?;
        Ok(self.one(message))
    }

    /// For bytes that [`append`] has made.
    pub(crate) fn counted(&self, bytes: Vec<u8>) -> Bytes {
        let cost = bytes.capacity() + size_of::<Unread>();
        Bytes::from_owner(Unread {
            bytes,
            _charges: [self.of_proxy.charge(cost), self.of_connection.charge(cost)],
            _period: self.period.lock().clone(),
        })
    }

    /// Below the limit there is room for a response of any size, so that no message is too large to be delivered.
    pub(crate) fn has_room(&self) -> bool {
        (self.of_proxy.get() as u64) < self.limit
            && (self.of_connection.get() as u64) < self.limit / SHARE
    }

    pub(crate) fn check_room(&self) -> Result<()> {
        if self.has_room() {
            return Ok(());
        }
        let why = format!(
            "too many responses are not read yet: the proxy keeps {} bytes of them, and {} for one connection (grpcMaxPendingBytes)",
            self.limit,
            self.limit / SHARE
        );
        Err(Refusal::new(code::TOO_MANY_REQUESTS, why))
    }

    /// As [`Responses::check_room`], for the first response of a call.
    pub(crate) fn check_room_for(&self, len: usize) -> Result<()> {
        if len <= SMALL {
            Ok(())
        } else {
            self.check_room()
        }
    }

    /// Ends when a response has been unread for a whole period.
    pub(crate) async fn until_stalled(&self, period: Duration) {
        loop {
            let earlier = std::mem::take(&mut *self.period.lock());
            tokio::time::sleep(period).await;
            if Arc::strong_count(&earlier) > 1 {
                return;
            }
        }
    }
}
