//! The checksum of a message's body (`MessageDecoder` of RocketMQ 4.9.8). A separate checksum covers the whole stored
//! record: see [`crate::message::check`].

/// RocketMQ stores only the low 31 bits of a CRC-32.
pub(crate) const CRC_MASK: u32 = 0x7FFF_FFFF;

/// CRC-32 (IEEE 802.3, as in zlib) of a body as it is stored, possibly compressed, with the highest bit cleared. 0 if
/// there is no body.
#[must_use]
pub fn body_crc(body: &[u8]) -> i32 {
    BodyHash::of(body).crc()
}

/// The unmasked CRC-32 of a body, which is also an input to the whole-record checksum. The default is the CRC of an
/// empty body.
#[derive(Clone, Copy, Debug, Default)]
pub struct BodyHash(pub(crate) u32);

impl BodyHash {
    #[must_use]
    pub fn of(body: &[u8]) -> Self {
        Self(crc32fast::hash(body))
    }

    /// The 31-bit CRC that is stored in a record, as [`body_crc`] returns it.
    #[must_use]
    pub fn crc(self) -> i32 {
        (self.0 & CRC_MASK).cast_signed()
    }
}
