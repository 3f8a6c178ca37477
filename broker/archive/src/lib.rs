//! The archive: immutable segments with the old messages of a topic, in a folder or in S3. `README.md` has their format. The broker
//! decides what is archived, and keeps the list of segments. No promise of compatibility covers the items of this crate.
//!
//! | module | what |
//! |---|---|
//! | `storage` | named objects in a folder, in S3, or simulated in memory. Backups use it too |
//! | `segment` | writes, parses and verifies a segment; `scan` reads all of them without a list |
//! | `manifest` | a topic's metadata object: its settings, low watermarks and lost offsets |
//! | `read` | finds messages in a list of segments, with caches and read-ahead |
//!
//! Errors name the object and the remedy. Corruption has the kind `InvalidData`, and a missing segment `NotFound`.

#![forbid(unsafe_code)]

mod manifest;
mod read;
mod segment;
mod storage;

pub use manifest::{Losses, LowWatermark, QueueRange, TopicManifest};
pub use read::{Gap, KeyQuery, Reader, ReaderStats, SpillSpace, Topic, is_missing_or_corrupt};
pub use segment::scan;
pub use segment::{
    Block, Description, Entry, Segment, SegmentWriter, copy_prefix, describe, verify,
};
pub use storage::{
    Condition, Location, MISSING_BUCKET, Object, ObjectLookup, Purpose, Simulated, Storage,
    StoredObject, Upload, folder,
};
