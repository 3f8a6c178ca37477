//! The archive, the broker's tiered storage: keeps old messages in a folder or in S3. `README.md` describes the format.
//! The broker decides what is archived, and keeps the list of segments. This crate's API is not stable.
//!
//! - A *segment* is an immutable object with the records of one topic from a range of the commit log. It has a format
//!   signature, blocks, a key table, an index, and a trailer of fixed size.
//! - A segment's *upload id* is a random number in its object name, which tells uploads of the same range apart.
//! - A *block* is a compressed run of one queue's records.
//! - The *key table* maps the hash of a message key or of a log offset to the blocks that may contain the message. It
//!   is split into *pages* by hash, so a lookup reads only one page.
//! - The *index* locates the blocks and pages. It also has the end offset of each of the topic's queues, even if the
//!   queue has no record in the segment.
//! - A topic's *manifest* is a small text object beside its segments, with its settings, the queue offsets of lost
//!   messages, and its *low watermark*. Messages below that point have expired or were purged.
//! - In `read`, a *part* is what is downloaded and cached as a unit: a segment's index, a page or a block.
//! - Blocks *spill* into a temporary local file if the cache cannot hold the current blocks of all consumers.
//! - In `storage`, a *part* is a piece of a large object that is uploaded piece by piece.
//! - A *backend* is what holds the objects of a `Storage`: a folder, S3, or memory.
//!
//! | module | purpose |
//! |---|---|
//! | `storage` | stores named objects in a folder, in S3, or in memory for tests; also used by backups |
//! | `segment` | writes, parses and verifies segments; its `scan` reads them without the broker's list |
//! | `manifest` | encodes and parses manifests |
//! | `read` | finds messages in a list of segments, with caches and read-ahead |
//!
//! Errors name the object and the remedy. Damage has the kind `InvalidData`, and a missing segment `NotFound`.

#![forbid(unsafe_code)]

mod manifest;
mod read;
mod segment;
mod storage;

pub use manifest::{Losses, LowWatermark, QueueRange, TopicManifest};
pub use read::{Gap, KeyQuery, Reader, ReaderStats, SpillSpace, Topic, is_missing_or_damaged};
pub use segment::scan;
pub use segment::{
    Block, Description, Entry, Segment, SegmentWriter, copy_prefix, describe, verify,
};
pub use storage::{
    Condition, Location, MISSING_BUCKET, Object, ObjectLookup, Purpose, Simulated, Storage,
    StoredObject, Upload, folder,
};
