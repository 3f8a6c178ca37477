//! Distinguishes valid commit log records, damaged records and other bytes (`CommitLog` of RocketMQ 4.9.8).

use super::checksum::ChecksumStatus;
use super::layout::{Layout, MessageError};
use super::{MessageView, RecordRef};
use crate::message::properties::Soundness;

/// Whether [`check`] verifies checksums, for which it must read the body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VerifyBody {
    /// Verify the seal, or the body's checksum if there is no seal.
    Crc,
    /// Verify no checksum, except the seal of a record whose topic or properties look damaged.
    Skip,
}

/// What was found at the start of some bytes.
#[derive(Clone, Debug)]
pub enum Verdict<'a> {
    /// A valid record.
    Whole(RecordRef<'a>),
    /// Padding that takes up the rest of a commit-log file when the next record does not fit. Only its first 8 bytes,
    /// size and magic, have a meaning.
    Blank {
        /// Number of bytes up to the end of the file, as stated in the padding.
        size: i32,
    },
    /// A record with consistent lengths but wrong content. The next record starts after `size` bytes.
    Damaged {
        /// The record's length.
        size: usize,
        /// The record, if its fields can still be used. `None` if the topic or a port is invalid. Also `None` if the
        /// seal fails although the body is intact, because any other field may then be wrong.
        record: Option<RecordRef<'a>>,
        /// The first fault found.
        damage: Damage,
    },
    /// Not a record: the magic is wrong, the size is impossible, or the lengths do not add up to the size.
    ///
    /// If only the lengths are wrong, [`MessageError::size`] returns the size that the record states.
    NotARecord(MessageError),
}

/// What is wrong in a record with consistent lengths.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Damage {
    /// The body's checksum does not match.
    #[error("the body's checksum is {computed}, the record says {stored}")]
    BodyCrc {
        /// The body checksum stored in the record.
        stored: i32,
        /// The checksum computed from the body.
        computed: i32,
    },
    /// The body is intact, but the seal does not match, so no other field can be trusted.
    #[error("the record's checksum does not match: its head, topic or properties are damaged")]
    BrokenSeal,
    /// The topic is not UTF-8, or a host has an impossible port.
    #[error(transparent)]
    Field(MessageError),
    /// The topic contains a zero byte.
    #[error("the topic holds a zero byte")]
    TopicZeroByte,
    /// The properties contain zero bytes or are not UTF-8. Because a producer may write a zero byte into a value, the
    /// caller must decide whether the record is damaged. See [`Soundness`].
    #[error("the properties text is not sound: {0:?}")]
    Properties(Soundness),
}

/// Checks the record at the start of `bytes`. The slice must extend to the end of the readable data, because a record
/// that runs past it is reported as `NotARecord`.
///
/// The caller must check that the physical offset is correct and that queue offsets are consecutive.
#[must_use]
pub fn check(bytes: &[u8], verify_body: VerifyBody) -> Verdict<'_> {
    let layout = match Layout::of(bytes) {
        Ok(layout) => layout,
        Err(MessageError::Blank { size }) => return Verdict::Blank { size },
        Err(error) => return Verdict::NotARecord(error),
    };
    let size = layout.size();
    if let Err(error) = layout.check_fields(bytes) {
        return Verdict::Damaged {
            size,
            record: None,
            damage: Damage::Field(error),
        };
    }
    let record = MessageView {
        raw: bytes.get(..size).unwrap_or_default(),
        layout,
    };
    let damage = match verify_body {
        // If the seal does not match, the body's checksum shows whether the damage is in the body or elsewhere. Without
        // a seal, topic and properties can only be checked for plausibility.
        VerifyBody::Crc => match ChecksumStatus::of(&record) {
            ChecksumStatus::Valid => None,
            ChecksumStatus::Mismatch => body_damage(&record).or(Some(Damage::BrokenSeal)),
            ChecksumStatus::Absent => body_damage(&record).or_else(|| text_damage(&record)),
        },
        // A topic or properties that look damaged are accepted if the seal is valid: the producer wrote them that way.
        VerifyBody::Skip => {
            text_damage(&record).filter(|_| ChecksumStatus::of(&record) != ChecksumStatus::Valid)
        }
    };
    match damage {
        None => Verdict::Whole(record),
        Some(damage) => Verdict::Damaged {
            size,
            record: (damage != Damage::BrokenSeal).then_some(record),
            damage,
        },
    }
}

fn body_damage(record: &RecordRef<'_>) -> Option<Damage> {
    (!record.body_crc_holds()).then(|| Damage::BodyCrc {
        stored: record.body_crc(),
        computed: crate::message::crc::body_crc(record.body()),
    })
}

fn text_damage(record: &RecordRef<'_>) -> Option<Damage> {
    if record.topic().as_bytes().contains(&0) {
        return Some(Damage::TopicZeroByte);
    }
    match record.properties().soundness() {
        Soundness::Sound => None,
        problem => Some(Damage::Properties(problem)),
    }
}
