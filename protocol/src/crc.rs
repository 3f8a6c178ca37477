//! The checksum of a message's body (`MessageDecoder` of RocketMQ 4.9.8). A second checksum, the seal, covers the whole
//! stored record: see [`crate::message::check`].

/// The bits of a CRC-32 that RocketMQ stores.
pub(crate) const CRC_BITS: u32 = 0x7FFF_FFFF;

/// CRC-32 (IEEE 802.3, as in zlib) of a stored body, with the highest bit cleared. 0 if there is no body.
///
/// It is computed over the stored body, which may be compressed.
#[must_use]
pub fn body_crc(body: &[u8]) -> i32 {
    BodyHash::of(body).crc()
}

/// All 32 bits of a body's CRC, which the whole-record checksum needs. The default is the CRC of an empty body.
#[derive(Clone, Copy, Debug, Default)]
pub struct BodyHash(pub(crate) u32);

impl BodyHash {
    /// Hashes a body.
    #[must_use]
    pub fn of(body: &[u8]) -> Self {
        Self(crc32fast::hash(body))
    }

    /// See [`body_crc`].
    #[must_use]
    pub fn crc(self) -> i32 {
        (self.0 & CRC_BITS).cast_signed()
    }
}
