//! The stored format of the broker's journal, and an offline check of it. The broker's `state` has the tables, and its
//! `log::journal` writes and replays the records. `broker/store/README.md` describes the bytes. This crate's API is not
//! stable.
//!
//! - A *change* is one update of one of the broker's tables, and a journal record holds a list of changes.
//! - A change's *kind* is the first byte of its encoding, which says what fields follow.
//! - An *edit* is the content of a change to the archive table, the expiry table or the copy of the catalog.
//! - A topic's *low watermark* is the point below which its messages have expired or were purged.
//! - A *correction* says by how much a wrong clock may have made the store times in a range of the log too early.
//! - A *snapshot* is a series of journal records with the content of all tables.
//! - A *gap* is a part of the journal that a starting broker cannot apply, so that its tables may be wrong.
//!
//! | module | purpose |
//! |---|---|
//! | `record` | a record: a header and changes |
//! | `change` | the kinds of change, and their encoding |
//! | `…_change`, `corrections` | the data that some kinds of change carry |
//! | `compat_encoding` | newer kinds, stored as older ones |
//! | `origin` | marks the journal's records, and the other records that a broker writes itself |
//! | `moved_letter` | what the move of a dead letter stores |
//! | `gap`, `gap_file`, `check` | gaps, the file that remembers them, and the offline check |

#![forbid(unsafe_code)]
#![allow(
    missing_docs,
    reason = "only the broker and `mqadmin` use these items, so a comment must say more than the name"
)]

mod archive_change;
mod catalog_change;
mod change;
mod check;
mod compat_encoding;
mod corrections;
mod expiry_change;
mod gap;
mod gap_file;
mod group_change;
mod in_flight_change;
mod moved_letter;
mod origin;
mod record;

pub use archive_change::{ArchiveEdit, ArchiveOwner, Ownership};
pub use catalog_change::CatalogCopyEdit;
pub use change::{Change, TIMERS_PER_BLOCK};
pub use check::JournalCheck;
pub use compat_encoding::QUEUE_ENDS_GROUP;
pub use corrections::{Correction, Corrections};
pub use expiry_change::{ExpiryEdit, RetentionPeriod};
pub use gap::{Gap, GapCause};
pub use gap_file::GapFile;
pub use group_change::{DroppedTopic, Fork, Jumps, LateStart, PendingQueues, QueueJump};
pub use in_flight_change::{Blame, PendingRun, Step};
pub use moved_letter::{
    FirstStored, LETTER_MOVER_GROUP, LETTER_QUEUE_ID, moved_from, properties_of_moved_letter,
};
pub use origin::{Origin, first_half_offset, is_journal_record};
pub use record::{HEADER_LEN, Record, RecordHeader, RecordKind, decode_changes};
