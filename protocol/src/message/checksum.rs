//! The seal of a record, in the format of RocketMQ 5 (`enabledAppendPropCRC`).
//!
//! The seal is the last 20 bytes of the properties: `__CRC32#`, 0x01, ten decimal digits with the least significant
//! first, and the pair separator 0x02. The number is the CRC-32 of all bytes before these 20, without its highest bit.
//!
//! A broker without support for seals treats a seal as an ordinary property. So its copies of a message, such as
//! retries, inherit a *stale* seal, which does not match their bytes. A stale seal is normally not recognised as a
//! seal, because such a broker drops the last 0x02 or appends more properties. For the exception, see
//! `DEFERRED_MARKER`.

use crc32fast::Hasher;

use super::layout::body_at;
use super::{EncodeError, RecordFields, RecordRef};
use crate::message::crc::{BodyHash, CRC_MASK};
use crate::message::properties::{MAX_PROPERTIES_LEN, PAIR_SEPARATOR, joined_len, name};
use crate::name::{SCHEDULE_TOPIC, TIMER_TOPIC, TRANS_CHECK_MAX_TIME_TOPIC, TRANS_HALF_TOPIC};

/// Bytes of a seal, without the separators before it.
pub const SEAL_LEN: usize = 20;
const PREFIX: &[u8] = b"__CRC32#\x01";
const DIGITS: usize = 10;
/// How many bytes are the same in every seal: all but the digits.
const FIXED_LEN: usize = SEAL_LEN - DIGITS;

/// Three separators that precede the seal of a deferred message: a delayed, timed or half message. Property parsers
/// skip them as empty pairs.
///
/// When mini-MQ up to 0.1.4 delivers a deferred message or abandons its transaction, it writes a copy with exactly the
/// same properties to another topic. The stale seal would make the copy look damaged. But the copy inherits this marker
/// too, and the marker in such a topic shows that the seal is stale.
///
/// Two separators would not be enough. An ordinary record has one before its seal, and a single flipped bit could turn
/// the preceding byte into a second one.
const DEFERRED_MARKER: [u8; 3] = [PAIR_SEPARATOR; 3];
/// A deferred message is sealed only if it then stays this many bytes below the size limits. This leaves room for the
/// property that mini-MQ 0.1.4 appends when it copies a waiting message to the end of the log. Without that property
/// the stale seal would stay last, and the copy would look damaged.
const DEFERRED_RESERVE: usize = 32;

/// Up to this length, hashing a body again is faster than combining its known hash with the hash of the bytes before
/// it.
const MAX_REHASHED_BODY: usize = 4096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChecksumStatus {
    Valid,
    Mismatch,
    /// The record has no seal, or a stale one that was copied from another record.
    Absent,
}

impl ChecksumStatus {
    /// Checks a record's seal. No flag says whether a record has a seal, and the seal itself may be damaged. So the
    /// last 20 bytes count as a seal if they resemble one closely enough.
    pub(super) fn of(record: &RecordRef<'_>) -> Self {
        let Some((before, found)) = record.stored_properties().split_last_chunk() else {
            return Self::Absent;
        };
        // If fewer than half of the fixed bytes match, these are ordinary properties, and the record need not be
        // hashed.
        let fixed_bytes = matching_fixed_bytes(found);
        if fixed_bytes < FIXED_LEN / 2 {
            return Self::Absent;
        }
        let covered = record.raw().get(..record.size() - SEAL_LEN);
        let expected = encode_seal(crc32fast::hash(covered.unwrap_or_default()));
        // A copy of a deferred message has a stale seal. Such a copy is in the message's real topic, or in the topic of
        // abandoned transactions.
        let is_stale = || {
            before.ends_with(&DEFERRED_MARKER)
                && (record.properties().get(name::REAL_TOPIC) == Some(record.topic())
                    || record.topic() == TRANS_CHECK_MAX_TIME_TOPIC)
        };
        if *found == expected {
            Self::Valid
        } else if digits(found) == digits(&expected) || fixed_bytes == FIXED_LEN && !is_stale() {
            // Either the digits are right and a fixed byte is wrong, or the digits are wrong in a well-formed seal that
            // is not stale.
            Self::Mismatch
        } else {
            Self::Absent
        }
    }
}

/// Removes the seal, and the separators before it, from the end of `properties`.
pub(super) fn strip_checksum(properties: &[u8]) -> &[u8] {
    match properties.split_last_chunk::<SEAL_LEN>() {
        Some((mut before, seal @ [.., PAIR_SEPARATOR])) if seal.starts_with(PREFIX) => {
            while let [rest @ .., PAIR_SEPARATOR] = before {
                before = rest;
            }
            before
        }
        _ => properties,
    }
}

fn matching_fixed_bytes(seal: &[u8; SEAL_LEN]) -> usize {
    let prefix_pairs = seal.iter().zip(PREFIX);
    prefix_pairs
        .filter(|(found, expected)| found == expected)
        .count()
        + usize::from(seal.ends_with(&[PAIR_SEPARATOR]))
}

fn digits(seal: &[u8; SEAL_LEN]) -> &[u8] {
    seal.get(PREFIX.len()..SEAL_LEN - 1).unwrap_or_default()
}

fn encode_seal(crc: u32) -> [u8; SEAL_LEN] {
    let mut seal = [PAIR_SEPARATOR; SEAL_LEN];
    let (start, rest) = seal.split_at_mut(PREFIX.len());
    start.copy_from_slice(PREFIX);
    let mut number = crc & CRC_MASK;
    for digit in rest.iter_mut().take(DIGITS) {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
    seal
}

impl RecordFields<'_> {
    /// How many bytes a seal and its separators add. Returns 0, for no seal, if they would make the properties too
    /// long, or the record longer than `max_len`.
    #[must_use]
    pub fn seal_len(&self, max_len: usize) -> usize {
        let last_byte = self.appended_properties.last().or(self.properties.last());
        let (separators, reserve) = match self.topic {
            SCHEDULE_TOPIC | TIMER_TOPIC | TRANS_HALF_TOPIC => {
                (DEFERRED_MARKER.len(), DEFERRED_RESERVE)
            }
            _ if last_byte.is_none_or(|byte| *byte == PAIR_SEPARATOR) => (0, 0),
            _ => (1, 0),
        };
        let len = separators + SEAL_LEN;
        let properties_len = joined_len(self.properties, self.appended_properties);
        let has_room = properties_len + len + reserve <= MAX_PROPERTIES_LEN
            && self.encoded_len() + len + reserve <= max_len;
        if has_room { len } else { 0 }
    }

    /// As [`encode_into`](Self::encode_into), and writes the seal last. `seal_len` must come from [`Self::seal_len`],
    /// and `body` must be the hash of this record's body.
    pub fn encode_sealed_into(
        &self,
        out: &mut [u8],
        seal_len: usize,
        body: BodyHash,
    ) -> Result<usize, EncodeError> {
        let len = self.encode_with_gap(out, seal_len)?;
        let record = out.get_mut(..len).unwrap_or_default();
        // A `seal_len` of 0 means that there is no room for a seal.
        if let Some(separators) = seal_len.checked_sub(SEAL_LEN)
            && let Some((covered, seal)) = record.split_last_chunk_mut()
        {
            for byte in covered.iter_mut().rev().take(separators) {
                *byte = PAIR_SEPARATOR;
            }
            *seal = encode_seal(self.crc_of(covered, body));
        }
        Ok(len)
    }

    /// The CRC-32 of `covered`, the encoded record up to the seal. Uses the precomputed hash of a long body instead of
    /// reading it again, because the caller holds a lock.
    fn crc_of(&self, covered: &[u8], body: BodyHash) -> u32 {
        let body_len = self.body.len();
        if body_len <= MAX_REHASHED_BODY {
            return crc32fast::hash(covered);
        }
        let body_at = body_at(self.written_sys_flag());
        let mut hasher = Hasher::new();
        hasher.update(covered.get(..body_at).unwrap_or_default());
        hasher.combine(&Hasher::new_with_initial_len(body.0, body_len as u64));
        hasher.update(covered.get(body_at + body_len..).unwrap_or_default());
        hasher.finalize()
    }
}
