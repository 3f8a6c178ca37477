//! Reads the messages of a call. Memory is taken and counted as their bytes arrive, whatever length they announce.

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use prost::Message;
use prost::encoding::{DecodeContext, decode_key, skip_field};

use crate::wire::compression::Encoding;
use crate::wire::memory::{Memory, Pending};
use crate::wire::status::{Refusal, Result, code};

/// A buffer is at most so many times as large as what has arrived.
const GROWTH: usize = 4;

pub(crate) struct Requests {
    body: Incoming,
    /// What is left of the last frame of HTTP/2.
    rest: Bytes,
    largest: usize,
    encoding: Encoding,
}

pub(crate) fn damaged(why: impl std::fmt::Display) -> Refusal {
    Refusal::new(code::BAD_REQUEST, format!("the request is damaged: {why}"))
}

pub(crate) fn decode<M: Message + Default>(bytes: Bytes) -> Result<M> {
    M::decode(bytes).map_err(damaged)
}

impl Requests {
    pub(crate) fn new(body: Incoming, largest: usize, encoding: Encoding) -> Self {
        Self {
            body,
            rest: Bytes::new(),
            largest,
            encoding,
        }
    }

    /// Whether the first frame announces a message that is too large. Nothing is consumed.
    pub(crate) async fn announces_too_much(&mut self) -> Result<bool> {
        self.has_more().await?;
        let prefix = self.rest.first_chunk::<5>();
        Ok(prefix.is_some_and(|[_, len @ ..]| u32::from_be_bytes(*len) as usize > self.largest))
    }

    pub(crate) fn set_largest(&mut self, largest: usize) {
        self.largest = largest;
    }

    /// The message of a call that has only one.
    pub(crate) async fn only(mut self, memory: &Memory) -> Result<(Bytes, Pending)> {
        match self.next(memory).await? {
            Some(message) if !self.has_more().await? => Ok(message),
            _ => Err(damaged("it must have exactly one message")),
        }
    }

    /// The next message. If this future is dropped, a message that has begun is lost.
    pub(crate) async fn next(&mut self, memory: &Memory) -> Result<Option<(Bytes, Pending)>> {
        if !self.has_more().await? {
            return Ok(None);
        }
        let (is_compressed, len) = self.read_prefix().await?;
        self.check_length(len)?;
        let mut pending = memory.new_request();
        let mut message = Vec::new();
        while message.len() < len {
            let part = self.read_at_most(len - message.len()).await?;
            pending.add(part.len())?;
            let arrived = message.len() + part.len();
            if arrived > message.capacity() {
                message.reserve_exact(len.min(arrived * GROWTH) - message.len());
            }
            message.extend_from_slice(&part);
        }
        if is_compressed {
            let mut unpacked = memory.new_request();
            message = self
                .encoding
                .unpack(&message, self.largest, &mut unpacked)?;
            self.check_length(message.len())?;
            pending = unpacked;
        }
        Ok(Some((message.into(), pending)))
    }

    /// Whether the message is compressed, and its length.
    async fn read_prefix(&mut self) -> Result<(bool, usize)> {
        let mut prefix = [0; 5];
        let mut filled = 0;
        while filled < prefix.len() {
            let part = self.read_at_most(prefix.len() - filled).await?;
            prefix[filled..filled + part.len()].copy_from_slice(&part);
            filled += part.len();
        }
        let [compression, len @ ..] = prefix;
        if compression > 1 {
            return Err(damaged("its flag of compression is neither 0 nor 1"));
        }
        Ok((compression == 1, u32::from_be_bytes(len) as usize))
    }

    fn check_length(&self, len: usize) -> Result<()> {
        if len > self.largest {
            let why = format!(
                "the request has more than {} bytes; only a send may be larger than 256 KiB, by maxMessageSize",
                self.largest
            );
            return Err(Refusal::new(code::PAYLOAD_TOO_LARGE, why));
        }
        Ok(())
    }

    async fn read_at_most(&mut self, len: usize) -> Result<Bytes> {
        if !self.has_more().await? {
            return Err(damaged("it ends within a message"));
        }
        Ok(self.rest.split_to(len.min(self.rest.len())))
    }

    /// Waits for a byte, or for the end.
    async fn has_more(&mut self) -> Result<bool> {
        while self.rest.is_empty() {
            let Some(frame) = self.body.frame().await else {
                return Ok(false);
            };
            self.rest = frame.map_err(damaged)?.into_data().unwrap_or_default();
        }
        Ok(true)
    }
}

/// The number and the encoded length of each field of a message, up to the first damaged one. Lists are measured with it before
/// they are decoded, because an empty item grows from 2 bytes to dozens.
pub(crate) fn fields(mut encoded: &[u8]) -> impl Iterator<Item = (u32, usize)> {
    std::iter::from_fn(move || {
        let before = encoded.len();
        if before == 0 {
            return None;
        }
        let (number, kind) = decode_key(&mut encoded).ok()?;
        skip_field(kind, number, &mut encoded, DecodeContext::default()).ok()?;
        Some((number, before - encoded.len()))
    })
}
