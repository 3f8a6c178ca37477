//! Encodes the gRPC responses of one proxy connection, and charges their bytes against a memory limit until they are
//! written to the socket. Also detects a client that has stopped reading.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{BufMut, Bytes};
use futures_util::stream::{BoxStream, StreamExt};
use minimq_common::byte_count::{ByteCount, Charge};
use parking_lot::Mutex;
use prost::Message;

use crate::wire::memory::MemoryBudget;
use crate::wire::status::{Refusal, Result, code};

/// One connection's unread responses may take the memory limit divided by this number. A client that does not read
/// thus leaves room for the others.
const CONNECTION_SHARE_DIVISOR: u64 = 4;
/// A call's first response is exempt from the memory limit up to this size, because the call itself already takes more
/// memory.
const SMALL_RESPONSE_BYTES: usize = 4 << 10;
/// A compression flag and a 32-bit length.
const PREFIX_LEN: usize = 5;
const NOT_COMPRESSED: u8 = 0;

pub(crate) enum Frames {
    /// The only response of a unary call. `None` once it has been taken for sending.
    One(Option<Bytes>),
    /// The responses of a streaming call. An error item ends the stream, and becomes the call's gRPC status.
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
    proxy_bytes: ByteCount,
    connection_bytes: ByteCount,
    /// Every response holds a clone of this token until it is written. To detect a stall, `until_stalled` replaces the
    /// token, waits, and checks whether a response still holds the old one.
    stall_token: Mutex<Arc<()>>,
}

/// Response bytes with their memory charges. HTTP/2 drops this when the last byte is written.
struct UnsentResponse {
    bytes: Vec<u8>,
    _charges: [Charge; 2],
    _stall_token: Arc<()>,
}

impl AsRef<[u8]> for UnsentResponse {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Appends a message with its gRPC prefix.
pub(crate) fn append(message: &impl Message, out: &mut Vec<u8>) {
    let len = message.encoded_len();
    out.reserve(PREFIX_LEN + len);
    out.put_u8(NOT_COMPRESSED);
    out.put_u32(len as u32);
    message.encode_raw(out);
}

impl Responses {
    pub(crate) fn new(memory: &MemoryBudget) -> Self {
        Self {
            limit: memory.limit,
            proxy_bytes: memory.responses.clone(),
            connection_bytes: ByteCount::default(),
            stall_token: Mutex::default(),
        }
    }

    pub(crate) fn encode(&self, message: &impl Message) -> Bytes {
        let mut bytes = Vec::new();
        append(message, &mut bytes);
        self.charge_until_dropped(bytes)
    }

    pub(crate) fn unary(&self, message: &impl Message) -> Frames {
        Frames::One(Some(self.encode(message)))
    }

    /// Like `unary`, but refuses a large response at the memory limit. Only for calls that are safe to retry.
    pub(crate) fn unary_if_room(&self, message: &impl Message) -> Result<Frames> {
        self.check_room_for(message.encoded_len())?;
        Ok(self.unary(message))
    }

    pub(crate) fn charge_until_dropped(&self, bytes: Vec<u8>) -> Bytes {
        let cost = bytes.capacity() + size_of::<UnsentResponse>();
        Bytes::from_owner(UnsentResponse {
            bytes,
            _charges: [
                self.proxy_bytes.charge(cost),
                self.connection_bytes.charge(cost),
            ],
            _stall_token: self.stall_token.lock().clone(),
        })
    }

    /// The next response's size is deliberately ignored, so that even the largest message can be delivered.
    pub(crate) fn has_room(&self) -> bool {
        (self.proxy_bytes.get() as u64) < self.limit
            && (self.connection_bytes.get() as u64) < self.limit / CONNECTION_SHARE_DIVISOR
    }

    pub(crate) fn check_room(&self) -> Result<()> {
        if self.has_room() {
            return Ok(());
        }
        let reason = format!(
            "too many responses are not read yet: the proxy keeps {} bytes of them, and {} for one connection \
             (grpcMaxPendingBytes)",
            self.limit,
            self.limit / CONNECTION_SHARE_DIVISOR
        );
        Err(Refusal::new(code::TOO_MANY_REQUESTS, reason))
    }

    /// Like [`Responses::check_room`], but always allows a small response. Meant for the first response of a call.
    pub(crate) fn check_room_for(&self, len: usize) -> Result<()> {
        if len <= SMALL_RESPONSE_BYTES {
            Ok(())
        } else {
            self.check_room()
        }
    }

    /// Returns when a response has been unread for a whole period.
    pub(crate) async fn until_stalled(&self, period: Duration) {
        loop {
            let old_token = std::mem::take(&mut *self.stall_token.lock());
            tokio::time::sleep(period).await;
            if Arc::strong_count(&old_token) > 1 {
                return;
            }
        }
    }
}
