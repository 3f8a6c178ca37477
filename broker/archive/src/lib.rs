//! The archive: immutable segments with the old messages of a topic, in a folder or in S3. `README.md` has their format. The broker
//! decides what is archived, and keeps the list of segments. No promise of compatibility covers the items of this crate.
//!
//! | module | what |
//! |---|---|
//! | `place` | objects by name: in a folder, in S3, or simulated. Backups use it too |
//! | `segment` | writes, parses and verifies a segment; `scan` reads all of them without a list |
//! | `note` | what the segments do not say of a topic: its settings, floors and losses |
//! | `read` | finds messages in a list of segments, with caches and read-ahead |
//!
//! Errors name the object and the remedy. Damage has the kind `InvalidData`, and a missing segment `NotFound`.

#![forbid(unsafe_code)]

mod note;
mod place;
mod read;
mod segment;

pub use note::{Floor, Losses, Note, QueueRange};
pub use place::{
    Condition, Found, Location, MISSING_BUCKET, Object, Place, Purpose, Simulated, Stored, Upload,
    folder,
};
pub use read::{Figures, Gap, KeyQuery, Reader, SpillSpace, Topic, is_loss};
pub use segment::scan;
pub use segment::{
    Block, Description, Entry, Segment, SegmentWriter, copy_beginning, describe, verify,
};
