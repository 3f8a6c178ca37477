//! The broker's message store: a commit log, consume queues and a key index, in the file formats of RocketMQ 4.9.
//! Appends do not wait for the disk, and a message is reported as flushed only after it has been synced. The API is
//! synchronous. The store has its own threads and uses neither the network nor an async runtime.
//!
//! Start reading with `log_store` (opening and closing), `append` (how a message gets into the log), `commit_log`
//! (the files of the log) and `recovery` (what is valid after a crash). `README.md` of this crate has the layout of
//! every file.
//!
//! The modules form layers. The table lists the main modules from the top down, and a module imports only those below
//! it. `tests/layers.rs` has the complete order, and enforces it.
//!
//! | module | what |
//! |---|---|
//! | **Maintenance** | |
//! | `verify` | reads a store without changing it, for tools |
//! | `scrub` | checks the whole log slowly, and compares queues and index with it |
//! | `repair` | finds damage in the log, and repairs it with a copy from another broker |
//! | `patch` | writes intact records over a damaged range, and reports what the log has lost |
//! | `backup` | describes a store for a backup, and writes a restored store |
//! | `numbering` | saves and restores the next offsets of queues, for snapshots of the broker's state |
//! | **Store** | |
//! | `store` | the whole store: log, queues, index and their threads |
//! | **Services** | |
//! | `retention` | deletes old files, and refuses messages while a disk is too full |
//! | `dispatch` | the threads that fill queues and index from the log |
//! | `read` | reads messages by queue offset, by offset in the log, by key, by time |
//! | `log_check` | verifies the checksums of a range of the open log |
//! | **Log** | |
//! | `log_store` | the log of an open store: opening, appending, flushing, closing |
//! | `recovery` | finds the valid part of the log at startup, and truncates the rest |
//! | `epochs` | the replication state of a store |
//! | `flush` | syncs the log to disk |
//! | `append` | appends messages to the log |
//! | `commit_log` | the files of the log, and reading them |
//! | **Queues and index** | |
//! | `index` | hash files that find messages by key |
//! | `consume_queue` | queues: entries that refer to records in the log, and their extensions |
//! | **Files** | |
//! | `damage` | tracks the damaged ranges of the log, which are never served |
//! | `checkpoint` | records how far log, queues and index are on disk |
//! | `small_file` | reads and replaces the small files in the root folder |
//! | `io` | the disk: the real one, and a simulated one whose power can be cut |
//! | `region` | files mapped into memory; only this, `heap` and `io::linux` have `unsafe` code |
//! | **Basics** | |
//! | `gate` | admission control: whether the store accepts messages |
//! | `dispatch_record` | the data of a record that consume queues and index need |
//! | `delay_level` | when delayed messages are due |
//! | `thread`, `signal`, `clock`, `counters` | starting and waking threads, time, statistics |
//! | `config` | all limits and paths, with their RocketMQ keys |
//! | `error` | why the store did not open, and why a message was refused |
//! | `offset` | `PhysicalOffset`, `QueueOffset` |
//!
//! Not here: the network protocol, permissions of topics, and the services for delayed messages and transactions (the
//! broker crate).
//!
//! # Terms
//!
//! The log and appends:
//! - `log_min` is the offset at which the log starts, since retention deletes its oldest files.
//! - Appended bytes are *published* once readers can see them. The newest bytes are *hot*, and are read from the memory
//!   mapping. Older, *cold* bytes are read from the files.
//! - An *end mark* is RocketMQ's blank record, which covers the unused rest of a full log file.
//! - The *seal* is the property `__CRC32#`, which the store adds at the end of a record, with the record's checksum.
//! - The *preallocator* prepares pages and the next log file, the *spare*, before appends need them.
//! - An append finds *no room* if the preallocator is behind, and its caller gets a ticket on which to wait.
//!
//! Queues, index and reads:
//! - *Dispatch* adds a record of the log to its consume queue and to the key index.
//! - The *dispatch limit* is the log offset at which dispatch stops, because consumers must not see later messages
//!   before they are flushed (`SYNC_FLUSH`) or confirmed.
//! - The *derived* data is the consume queues and the key index, which can be built again from the log.
//! - A queue entry's *tags code* is the hash of the message's tag, the due time of a delayed message, or the address of
//!   an *extension unit*. Such a unit lies in optional files beside the queue, and holds filter data and the real tags
//!   code.
//! - A *timed* message has an exact delivery time, whereas a delayed message has a delay level.
//! - A queue's *generation* is a counter that changes when the queue is truncated or reset, since its offsets may then
//!   be given to other messages.
//! - A topic is *deleted below* a log offset: earlier records belong to the deleted topic, and later ones to a
//!   *recreated* topic of the same name.
//! - A topic's *low watermark* is the log offset below which its messages are hidden, because they have expired or were
//!   purged.
//! - The *archive* is the object storage or folder that keeps messages after retention has deleted them from the log.
//!
//! Recovery:
//! - The *checkpoint* is the file that tells recovery how far log, queues and index are on disk. The *queue list*
//!   (`catalogue` in some names) is the file `queues`, which records the existing queues and the deleted topics.
//! - A listed queue is *lost* if its files are missing or unusable. It is then rebuilt from the log.
//! - Below the checkpoint's *entered offset*, every record has had an entry in a listed queue, so a queue that is no
//!   longer listed must have been deleted.
//! - A *torn tail* is an end of the log that had only partly reached the disk at a crash, and that recovery truncates.
//! - A *hole* in the log is a damaged range that intact records follow; a hole in a sparse file is an unwritten range.
//! - A *lost end* is the range that is missing after the recovered end of a log that is known to have been longer.
//! - The *quarantine* is the folder `cut/`, whose files hold the records that a truncation removed, or mark a loss.
//! - An *alarm* is a quarantine file that the broker's health check reports.
//!
//! Damage and replication:
//! - A *part* is a damaged range of the log in the `DamageList`, with the state of its repair.
//! - A part is *given up* when the broker stops waiting for another broker's copy of it.
//! - A record is *intact* if it passes validation. A replicated store is *intact* unless it may have lost acknowledged
//!   messages.
//! - The *scrub* is the background check of log, queues and index.
//! - A *replicated* store is one that has the file `epochs`, with its replication state.
//! - An *epoch* is a range of the log that one master wrote.
//! - The *high watermark* is the log offset up to which records are *confirmed*, so that consumers may read them; with
//!   `SYNC_MASTER` or elections, the in-sync slaves must have them first.

#![deny(unsafe_code)]

pub mod append;
pub mod backup;
pub mod checkpoint;
pub mod clock;
pub mod commit_log;
pub mod config;
pub mod consume_queue;
pub mod counters;
pub mod damage;
pub mod delay_level;
pub mod dispatch;
pub mod dispatch_record;
pub mod epochs;
pub mod error;
pub mod flush;
pub mod gate;
#[cfg(test)]
mod golden;
pub mod heap;
pub mod index;
pub mod io;
mod log_check;
pub mod log_store;
pub mod numbering;
pub mod offset;
pub mod padding;
pub mod patch;
mod prefetch;
pub mod read;
mod recent_records;
mod record_location;
pub mod recovery;
pub mod region;
pub mod repair;
pub mod retention;
pub mod scrub;
pub mod signal;
pub mod sizes;
pub mod small_file;
pub mod store;
pub mod sync_monitor;
mod thread;
pub mod verify;

pub use append::message::{AppendMessage, AppendOutcome, AppendResult};
pub use append::{Appended, Author, ReplicaAppended, whole_len};
pub use clock::StoreClock;
pub use commit_log::preallocator::RoomTicket;
pub use commit_log::{CommitLog, LogRead};
pub use config::{FlushDiskType, StoreConfig, StoreRole};
pub use consume_queue::{Blocking, ReadError};
pub use delay_level::DelayLevels;
pub use dispatch::{DispatchListener, Dispatched, FilterBits};
pub use dispatch_record::DispatchRecord;
pub use epochs::{Beginning, Epoch, EpochsContent, MOST_EPOCHS, Member, common_len, common_point};
pub use error::{AppendError, ReplicaError};
pub use error::{Refusal, StoreError};
pub use flush::{FlushOutcome, FlushWaiter};
pub use gate::Shut;
pub use log_store::LogStore;
pub use offset::{PhysicalOffset, QueueOffset};
pub use read::{GetRequest, GetResult, GetStatus, MessageFilter, NoFilter, QueryResult, Reader};
pub use recovery::RecoveryProgress;
pub use recovery::RecoveryReport;
pub use store::Store;
