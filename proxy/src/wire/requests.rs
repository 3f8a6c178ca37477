//! Reads the gRPC messages of a request body. Each has a 5-byte prefix: a compression flag and the message's length.
//!
//! Memory is allocated as the bytes arrive, so a client cannot reserve memory just by announcing a large length.

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use prost::Message;
use prost::encoding::{DecodeContext, decode_key, skip_field};

use crate::wire::compression::Encoding;
use crate::wire::memory::{MemoryBudget, RequestCharge};
use crate::wire::status::{Refusal, Result, code};

/// A buffer's capacity is at most this multiple of the bytes received so far.
const MAX_GROWTH_FACTOR: usize = 4;

pub(crate) struct RequestReader {
    body: Incoming,
    /// The unread part of the last HTTP/2 data frame.
    buffered: Bytes,
    max_len: usize,
    encoding: Encoding,
}

pub(crate) fn malformed_request(reason: impl std::fmt::Display) -> Refusal {
    Refusal::new(
        code::BAD_REQUEST,
        format!("the request is damaged: {reason}"),
    )
}

pub(crate) fn decode<M: Message + Default>(bytes: Bytes) -> Result<M> {
    M::decode(bytes).map_err(malformed_request)
}

impl RequestReader {
    pub(crate) fn new(body: Incoming, max_len: usize, encoding: Encoding) -> Self {
        Self {
            body,
            buffered: Bytes::new(),
            max_len,
            encoding,
        }
    }

    /// Whether the first HTTP/2 data frame announces a message that is too large. Nothing is consumed.
    pub(crate) async fn announces_oversized(&mut self) -> Result<bool> {
        self.fill_buffer().await?;
        let prefix = self.buffered.first_chunk::<5>();
        Ok(prefix.is_some_and(|[_, len @ ..]| u32::from_be_bytes(*len) as usize > self.max_len))
    }

    pub(crate) fn set_max_len(&mut self, max_len: usize) {
        self.max_len = max_len;
    }

    pub(crate) async fn read_single(
        mut self,
        memory: &MemoryBudget,
    ) -> Result<(Bytes, RequestCharge)> {
        match self.next(memory).await? {
            Some(message) if !self.fill_buffer().await? => Ok(message),
            _ => Err(malformed_request("it must have exactly one message")),
        }
    }

    /// Not cancel-safe: dropping the future loses a partly read message.
    pub(crate) async fn next(
        &mut self,
        memory: &MemoryBudget,
    ) -> Result<Option<(Bytes, RequestCharge)>> {
        if !self.fill_buffer().await? {
            return Ok(None);
        }
        let (is_compressed, len) = self.read_prefix().await?;
        self.check_length(len)?;
        let mut charge = memory.new_request();
        let mut message = Vec::new();
        while message.len() < len {
            let part = self.read_at_most(len - message.len()).await?;
            charge.add(part.len())?;
            let arrived = message.len() + part.len();
            if arrived > message.capacity() {
                message.reserve_exact(len.min(arrived * MAX_GROWTH_FACTOR) - message.len());
            }
            message.extend_from_slice(&part);
        }
        if is_compressed {
            let mut decompressed_charge = memory.new_request();
            message = self
                .encoding
                .decompress(&message, self.max_len, &mut decompressed_charge)?;
            self.check_length(message.len())?;
            charge = decompressed_charge;
        }
        Ok(Some((message.into(), charge)))
    }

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
            return Err(malformed_request(
                "its flag of compression is neither 0 nor 1",
            ));
        }
        Ok((compression == 1, u32::from_be_bytes(len) as usize))
    }

    fn check_length(&self, len: usize) -> Result<()> {
        if len > self.max_len {
            let reason = format!(
                "the request has more than {} bytes; only a send may be larger than 256 KiB, by maxMessageSize",
                self.max_len
            );
            return Err(Refusal::new(code::PAYLOAD_TOO_LARGE, reason));
        }
        Ok(())
    }

    async fn read_at_most(&mut self, len: usize) -> Result<Bytes> {
        if !self.fill_buffer().await? {
            return Err(malformed_request("it ends within a message"));
        }
        Ok(self.buffered.split_to(len.min(self.buffered.len())))
    }

    /// Waits until at least one byte is buffered. Returns false at the end of the body.
    async fn fill_buffer(&mut self) -> Result<bool> {
        while self.buffered.is_empty() {
            let Some(frame) = self.body.frame().await else {
                return Ok(false);
            };
            self.buffered = frame
                .map_err(malformed_request)?
                .into_data()
                .unwrap_or_default();
        }
        Ok(true)
    }
}

/// Yields (field number, encoded length) of each protobuf field, up to the first malformed one. Callers use this to
/// limit repeated fields before decoding them, because an empty item takes 2 bytes encoded, but dozens in memory.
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
