//! A segment's metadata and its object name. The crate's `README.md` has the byte format.

mod block;
mod check;
mod index;
pub(crate) mod keys;
pub mod scan;
mod writer;

use crate::storage::Object;

pub use self::block::{Block, Entry};
pub use self::check::{Description, copy_prefix, describe, verify};
pub(crate) use self::index::{BlockInfo, Index};
pub use self::writer::SegmentWriter;

/// A segment begins and ends with its *signature*: `MAGIC` followed by `VERSION`.
const MAGIC: [u8; 4] = *b"MQAR";
const VERSION: u32 = 1;
const SIGNATURE_LENGTH: u64 = 8;

/// Maximum bytes of records in a block; only a block with a single record may be larger. Blocks are kept small because
/// the read cache needs one for each queue that is being read.
pub(crate) const BLOCK_LENGTH: usize = 256 << 10;

fn signature() -> Vec<u8> {
    [MAGIC, VERSION.to_be_bytes()].concat()
}

/// A segment's metadata, as kept in the broker's segment list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Segment {
    /// Start of the segment's commit log range (inclusive). A record belongs to the range in which its first byte lies.
    pub from: i64,
    /// End of that range (exclusive).
    pub to: i64,
    /// A random id that distinguishes uploads of the same range, so that an object name never has two different
    /// contents.
    pub upload_id: u64,
    /// The lowest store time of its records; 0 if it has none.
    pub first_ms: i64,
    /// The highest store time of its records.
    pub last_ms: i64,
    /// The size of the object in bytes.
    pub length: u64,
    /// The combined size of the index and the trailer, so that a reader can fetch both with one request.
    pub index_length: u32,
}

impl Segment {
    /// The segment's object name. The names of a topic's segments sort in commit log order.
    #[must_use]
    pub fn name(&self, topic: &str) -> String {
        format!(
            "{topic}/{:020}-{:020}-{:016x}",
            self.from, self.to, self.upload_id
        )
    }

    /// Parses the name of a listed object like [`Self::of_name`], and also sets `length`.
    #[must_use]
    pub fn of_object(object: &Object) -> Option<(&str, Self)> {
        let (topic, mut segment) = Self::of_name(&object.name)?;
        segment.length = object.length;
        Some((topic, segment))
    }

    /// Parses an object name into the topic and a segment in which only the range and the upload id are set.
    #[must_use]
    pub fn of_name(name: &str) -> Option<(&str, Self)> {
        let (topic, rest) = name.split_once('/')?;
        let mut numbers = rest.split('-');
        let segment = Self {
            from: numbers.next()?.parse().ok()?,
            to: numbers.next()?.parse().ok()?,
            upload_id: u64::from_str_radix(numbers.next()?, 16).ok()?,
            ..Self::default()
        };
        (segment.name(topic) == name).then_some((topic, segment))
    }
}
