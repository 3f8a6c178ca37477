//! A segment: the records of one topic in a range of the log. `README.md` has the format.

mod block;
mod check;
mod index;
pub(crate) mod keys;
pub mod scan;
mod writer;

use crate::storage::Object;

pub use self::block::{Block, Entry};
pub use self::check::{Description, copy_beginning, describe, verify};
pub(crate) use self::index::{BlockInfo, Index};
pub use self::writer::SegmentWriter;

/// A segment begins and ends with the magic and the version.
const MAGIC: [u8; 4] = *b"MQAR";
const VERSION: u32 = 1;
const SIGNATURE_LENGTH: u64 = 8;

/// The most bytes of records in a block, unless it has only one. Each queue that is being read needs a block in the cache.
pub(crate) const BLOCK_LENGTH: usize = 256 << 10;

fn signature() -> Vec<u8> {
    [MAGIC, VERSION.to_be_bytes()].concat()
}

/// What a broker must remember of a segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Segment {
    /// Its records begin at or after this log offset.
    pub from: i64,
    /// They begin before this log offset.
    pub to: i64,
    /// Tells apart the uploads of one range. A name must never have two contents.
    pub mark: u64,
    /// The lowest store time of its records; 0 if it has none.
    pub first_ms: i64,
    /// The highest one.
    pub last_ms: i64,
    /// The length of the object.
    pub length: u64,
    /// The length of index and trailer, so that one request reads them.
    pub index_length: u32,
}

impl Segment {
    /// The name of its object. The names of a topic sort as the log does.
    #[must_use]
    pub fn name(&self, topic: &str) -> String {
        format!(
            "{topic}/{:020}-{:020}-{:016x}",
            self.from, self.to, self.mark
        )
    }

    /// As [`Self::of_name`], with the length of the object.
    #[must_use]
    pub fn of_object(object: &Object) -> Option<(&str, Self)> {
        let (topic, mut segment) = Self::of_name(&object.name)?;
        segment.length = object.length;
        Some((topic, segment))
    }

    /// The topic in a name, and a segment with the range and the mark.
    #[must_use]
    pub fn of_name(name: &str) -> Option<(&str, Self)> {
        let (topic, rest) = name.split_once('/')?;
        let mut numbers = rest.split('-');
        let segment = Self {
            from: numbers.next()?.parse().ok()?,
            to: numbers.next()?.parse().ok()?,
            mark: u64::from_str_radix(numbers.next()?, 16).ok()?,
            ..Self::default()
        };
        (segment.name(topic) == name).then_some((topic, segment))
    }
}
