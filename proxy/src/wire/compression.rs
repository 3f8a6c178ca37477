//! Decompresses gRPC request messages (`grpc-encoding`). Responses are always sent uncompressed, since every gRPC
//! client must accept that.

use std::io::Read;

use flate2::bufread::{MultiGzDecoder, ZlibDecoder};
use http::{HeaderName, HeaderValue};

use crate::wire::memory::RequestCharge;
use crate::wire::status::{Refusal, Result, code};

pub(crate) const ACCEPT_ENCODING: HeaderName = HeaderName::from_static("grpc-accept-encoding");
pub(crate) const ACCEPTED_ENCODINGS: HeaderValue =
    HeaderValue::from_static("identity,deflate,gzip");
/// Decompression proceeds in chunks of this size, each charged against the memory limit.
const CHUNK_BYTES: u64 = 32 << 10;

#[derive(Clone, Copy)]
pub(crate) enum Encoding {
    Identity,
    Deflate,
    Gzip,
}

impl Encoding {
    pub(crate) fn from_header(name: &str) -> tonic::Result<Self> {
        match name {
            "" | "identity" => Ok(Self::Identity),
            "deflate" => Ok(Self::Deflate),
            "gzip" => Ok(Self::Gzip),
            _ => Err(tonic::Status::unimplemented(format!(
                "the proxy does not know the compression {name:.32}: use gzip or deflate"
            ))),
        }
    }

    /// Adds the decompressed size to `charge`. Stops without an error once the output exceeds `max_len`, so the caller
    /// must check the length.
    pub(crate) fn decompress(
        self,
        compressed: &[u8],
        max_len: usize,
        charge: &mut RequestCharge,
    ) -> Result<Vec<u8>> {
        let mut decoder: Box<dyn Read> = match self {
            Self::Deflate => Box::new(ZlibDecoder::new(compressed)),
            Self::Gzip => Box::new(MultiGzDecoder::new(compressed)),
            Self::Identity => {
                let reason = "the request is marked as compressed, but its header grpc-encoding names no compression";
                return Err(Refusal::new(code::BAD_REQUEST, reason));
            }
        };
        let mut plain = Vec::new();
        while plain.len() <= max_len {
            match decoder.by_ref().take(CHUNK_BYTES).read_to_end(&mut plain) {
                Ok(0) => break,
                Ok(len) => charge.add(len)?,
                Err(error) => {
                    let reason = format!("the compressed request cannot be unpacked: {error}");
                    return Err(Refusal::new(code::BAD_REQUEST, reason));
                }
            }
        }
        // Only the length was charged, so release the unused capacity.
        plain.shrink_to_fit();
        Ok(plain)
    }
}
