//! The archive, the broker's tiered storage: keeps old messages in a folder or in S3, as immutable objects called
//! segments. Each segment has messages of one topic; `README.md` describes the format. The broker decides what is
//! archived, and keeps the list of segments. This crate's API is not stable.
//!
//! | module | purpose |
//! |---|---|
//! | `storage` | stores named objects in a folder, in S3, or in memory for tests; also used by backups |
//! | `segment` | writes, parses and verifies segments; its `scan` reads them without the broker's list |
//! | `manifest` | a topic's metadata: settings, low watermarks (oldest retained offsets) and lost offsets |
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
