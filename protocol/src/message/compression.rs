//! Compression of message bodies (`UtilAll` of RocketMQ 4.9.8). The producer compresses, the consumer decompresses, and
//! the broker does neither. The message's flag word records the algorithm.

#![cfg_attr(
    not(any(feature = "lz4", feature = "zlib", feature = "zstd")),
    allow(dead_code, unreachable_code, unused_variables)
)]

#[cfg(feature = "lz4")]
mod lz4;
#[cfg(feature = "zlib")]
mod zlib;
#[cfg(feature = "zstd")]
mod zstandard;

use std::borrow::Cow;
use std::str::FromStr;

use crate::message::{MessageView, sys_flag};

/// Clients compress bodies from this size on by default.
pub const DEFAULT_THRESHOLD: usize = 4096;
/// The level at which our producers compress by default. RocketMQ's take 5, which costs three times the CPU.
pub const DEFAULT_LEVEL: i32 = 1;

/// How a body is compressed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CompressionType {
    /// LZ4 frame format; 4.9.4 and later.
    Lz4,
    /// Zstandard; 4.9.4 and later.
    Zstd,
    /// RFC 1950: what every client reads.
    #[default]
    Zlib,
}

/// Why a body cannot be compressed or decompressed.
#[derive(Debug, thiserror::Error)]
pub enum CompressionError {
    /// The compression bits of the flag word have no defined meaning. The text is RocketMQ's.
    #[error("Unknown compress type value: {value}")]
    UnknownValue {
        /// The three bits.
        value: i32,
    },
    /// A name that is not LZ4, ZSTD or ZLIB, or a compression whose Cargo feature is off. The text is RocketMQ's.
    #[error("Unsupported compress type name: {name}")]
    UnknownName {
        /// The name.
        name: String,
    },
    /// The decompressed body would exceed the caller's limit.
    #[error("the body inflates to more than the {limit} bytes allowed")]
    TooLarge {
        /// The caller's limit in bytes.
        limit: usize,
    },
    /// The body is not compressed as its flag word says, or it is incomplete.
    #[error("the body of {len} bytes is no whole {kind:?} data: {reason}")]
    Broken {
        /// What the flag word says.
        kind: CompressionType,
        /// Bytes of the compressed body.
        len: usize,
        /// What the decompressor says.
        reason: String,
    },
    /// Compression failed.
    #[error("a body of {len} bytes cannot be compressed as {kind:?}: {reason}")]
    Compress {
        /// The requested algorithm.
        kind: CompressionType,
        /// Bytes of the plain body.
        len: usize,
        /// What the compressor says.
        reason: String,
    },
}

impl CompressionError {
    /// Whether this decompression error only means that the algorithm's Cargo feature is off.
    #[must_use]
    pub fn is_missing_feature(&self) -> bool {
        matches!(self, Self::UnknownName { .. })
    }
}

impl CompressionType {
    /// The type stated in a message's flag word. 0 means zlib, because the first versions had no other type.
    pub fn of_sys_flag(flag: i32) -> Result<Self, CompressionError> {
        match (flag & sys_flag::message::COMPRESSION_MASK) >> 8 {
            0 | 3 => Ok(Self::Zlib),
            1 => Ok(Self::Lz4),
            2 => Ok(Self::Zstd),
            value => Err(CompressionError::UnknownValue { value }),
        }
    }

    /// The number that stands for this algorithm in the flag word.
    #[must_use]
    pub fn value(self) -> i32 {
        match self {
            Self::Lz4 => 1,
            Self::Zstd => 2,
            Self::Zlib => 3,
        }
    }

    /// The bits of the flag word for this type, without the bit that means "compressed".
    #[must_use]
    pub fn sys_flag(self) -> i32 {
        self.value() << 8
    }

    /// The algorithm's name, as written in settings.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Lz4 => "LZ4",
            Self::Zstd => "ZSTD",
            Self::Zlib => "ZLIB",
        }
    }

    /// The Cargo feature that enables this algorithm.
    #[must_use]
    pub fn feature(self) -> &'static str {
        match self {
            Self::Lz4 => "lz4",
            Self::Zstd => "zstd",
            Self::Zlib => "zlib",
        }
    }

    /// The error to return if the program was built without this algorithm.
    #[must_use]
    pub fn missing(self) -> CompressionError {
        let (name, feature) = (self.name(), self.feature());
        CompressionError::UnknownName {
            name: format!("{name} (build this program with the feature `{feature}`)"),
        }
    }

    /// Compresses a body. Level 1 (fast) to 9 (small); LZ4 has no levels here.
    #[allow(
        unreachable_patterns,
        unused_variables,
        reason = "depends on the features"
    )]
    pub fn compress(self, body: &[u8], level: i32) -> Result<Vec<u8>, CompressionError> {
        let failed = |reason: String| CompressionError::Compress {
            kind: self,
            len: body.len(),
            reason,
        };
        match self {
            #[cfg(feature = "zlib")]
            Self::Zlib => zlib::deflate(body, level).map_err(|error| failed(error.to_string())),
            #[cfg(feature = "zstd")]
            Self::Zstd => {
                zstd::stream::encode_all(body, level).map_err(|error| failed(error.to_string()))
            }
            #[cfg(feature = "lz4")]
            Self::Lz4 => lz4::compress(body).map_err(|error| failed(error.to_string())),
            _ => Err(self.missing()),
        }
    }

    /// Decompresses a body that may grow to at most `limit` bytes.
    #[allow(unreachable_patterns, reason = "depends on the features")]
    pub fn decompress(self, body: &[u8], limit: usize) -> Result<Vec<u8>, CompressionError> {
        let plain: Result<Vec<u8>, String> = match self {
            #[cfg(feature = "zlib")]
            Self::Zlib => zlib::inflate(body, limit).map_err(str::to_owned),
            #[cfg(feature = "lz4")]
            Self::Lz4 => lz4::decompress(body, limit).map_err(|error| error.to_string()),
            #[cfg(feature = "zstd")]
            Self::Zstd => zstandard::decompress(body, limit).map_err(|error| error.to_string()),
            _ => return Err(self.missing()),
        };
        let plain = plain.map_err(|reason| CompressionError::Broken {
            kind: self,
            len: body.len(),
            reason,
        })?;
        if plain.len() > limit {
            return Err(CompressionError::TooLarge { limit });
        }
        Ok(plain)
    }
}

impl FromStr for CompressionType {
    type Err = CompressionError;

    /// Reads a name, in any case and with white space around it.
    fn from_str(name: &str) -> Result<Self, CompressionError> {
        [Self::Lz4, Self::Zstd, Self::Zlib]
            .into_iter()
            .find(|kind| name.trim().eq_ignore_ascii_case(kind.name()))
            .ok_or_else(|| CompressionError::UnknownName {
                name: name.to_owned(),
            })
    }
}

impl<B: AsRef<[u8]>> MessageView<B> {
    /// The body as the producer sent it. Decompresses it, up to `limit` bytes, if the flag word says that it is
    /// compressed.
    pub fn plain_body(&self, limit: usize) -> Result<Cow<'_, [u8]>, CompressionError> {
        let flag = self.sys_flag();
        if !sys_flag::message::is_compressed(flag) {
            return Ok(self.body().into());
        }
        CompressionType::of_sys_flag(flag)?
            .decompress(self.body(), limit)
            .map(Cow::Owned)
    }
}

/// Reads at most one byte more than `limit`, so that the caller can see whether the limit was exceeded.
#[cfg(any(feature = "lz4", feature = "zstd"))]
fn read_limited(
    decoder: impl std::io::Read,
    compressed_len: usize,
    limit: usize,
) -> std::io::Result<Vec<u8>> {
    let mut plain = Vec::with_capacity(initial_capacity(compressed_len, limit));
    std::io::Read::read_to_end(&mut decoder.take(limit as u64 + 1), &mut plain)?;
    Ok(plain)
}

/// An estimate of the decompressed size. It is bounded, so that a small malicious body does not reserve much memory.
fn initial_capacity(compressed_len: usize, limit: usize) -> usize {
    compressed_len
        .saturating_mul(4)
        .clamp(4096, 64 * 1024)
        .min(limit.saturating_add(1))
}
