//! Requests that gRPC has compressed. Responses are never compressed, which every client has to accept.

use std::io::Read;

use flate2::bufread::{MultiGzDecoder, ZlibDecoder};
use http::{HeaderName, HeaderValue};

use crate::wire::memory::Pending;
use crate::wire::status::{Refusal, Result, code};

pub(crate) const ACCEPT_ENCODING: HeaderName = HeaderName::from_static("grpc-accept-encoding");
pub(crate) const ACCEPTED: HeaderValue = HeaderValue::from_static("identity,deflate,gzip");
/// So many bytes are unpacked before they are counted.
const STEP: u64 = 32 << 10;

#[derive(Clone, Copy)]
pub(crate) enum Encoding {
    Identity,
    Deflate,
    Gzip,
}

impl Encoding {
    /// From the header `grpc-encoding`.
    pub(crate) fn named(name: &str) -> tonic::Result<Self> {
        match name {
            "" | "identity" => Ok(Self::Identity),
            "deflate" => Ok(Self::Deflate),
            "gzip" => Ok(Self::Gzip),
            _ => Err(tonic::Status::unimplemented(format!(
                "the proxy does not know the compression {name:.32}: use gzip or deflate"
            ))),
        }
    }

    /// Unpacks a message, and stops soon after `largest` bytes.
    pub(crate) fn unpack(
        self,
        packed: &[u8],
        largest: usize,
        pending: &mut Pending,
    ) -> Result<Vec<u8>> {
        let mut decoder: Box<dyn Read> = match self {
            Self::Deflate => Box::new(ZlibDecoder::new(packed)),
            Self::Gzip => Box::new(MultiGzDecoder::new(packed)),
            Self::Identity => {
                let why = "the request is marked as compressed, but its header grpc-encoding names no compression";
                return Err(Refusal::new(code::BAD_REQUEST, why));
            }
        };
        let mut plain = Vec::new();
        while plain.len() <= largest {
            match decoder.by_ref().take(STEP).read_to_end(&mut plain) {
                Ok(0) => break,
                Ok(len) => pending.add(len)?,
                Err(error) => {
                    let why = format!("the compressed request cannot be unpacked: {error}");
                    return Err(Refusal::new(code::BAD_REQUEST, why));
                }
            }
        }
        // Spare capacity would not be counted.
        plain.shrink_to_fit();
        Ok(plain)
    }
}
