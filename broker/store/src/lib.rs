//! The message store: it reads and writes the file formats of RocketMQ 4.9 and appends almost at the speed of memory. A
//! message is only acknowledged as being on disk when it is. The API is synchronous. The store has its own threads and
//! uses neither the network nor an async runtime.
//!
//! Start reading with `log_store` (opening and closing), `append` (how a message gets into the log), `commit_log`
//! (the files of the log) and `recovery` (what is valid after a crash). `README.md` of this crate has the layout of
//! every file.
//!
//! | module | what |
//! |---|---|
//! | `store` | the whole store: log, queues, index and their threads |
//! | `log_store` | the log of an open store: opening, appending, flushing, closing |
//! | `append` | appends messages to the log |
//! | `commit_log` | the files of the log, and reading them |
//! | `flush`, `checkpoint` | writes the log to disk, and records what is there |
//! | `gate` | whether messages are accepted |
//! | `damage` | damaged parts of the log, which are never served |
//! | `mend` | writes sound bytes over a damaged part |
//! | `repair` | damage that waits for a copy from another member of the broker set |
//! | `small_file` | reads and replaces the small files in the root folder |
//! | `numbering` | the next offsets of queues, for the journal |
//! | `epochs` | the replication state of a store |
//! | `config` | all limits and paths, with their RocketMQ keys |
//! | `error` | why the store did not open, and why a message was refused |
//! | `offset` | `PhysicalOffset`, `QueueOffset` |
//! | `delay_level` | when delayed messages are due |
//! | `dispatch_record` | the data of a record that consume queues and index need |
//! | `dispatch` | the threads that fill queues and index from the log |
//! | `read` | reads messages by queue offset, by offset in the log, by key, by time |
//! | `scrub` | checks the whole log slowly, and compares queues and index with it |
//! | `retention` | deletes old files; full disks |
//! | `io` | the disk: the real one, and a simulated one whose power can be cut |
//! | `consume_queue` | queues: entries that refer to records in the log, and their extensions |
//! | `index` | hash files that find messages by key |
//! | `region` | files mapped into memory; this and `heap` have all `unsafe` code |
//! | `signal`, `clock`, `counters` | waking threads, time, statistics |
//! | `recovery` | finds the valid part of the log after a stop, and cuts the rest |
//! | `verify` | reads a store without changing it, for tools |
//!
//! Not here: the network protocol, permissions of topics, and the services for delayed messages and transactions (the
//! broker crate).

#![deny(unsafe_code)]

#[doc(hidden)]
pub mod append;
#[doc(hidden)]
pub mod backup;
#[doc(hidden)]
pub mod checkpoint;
#[doc(hidden)]
pub mod clock;
#[doc(hidden)]
pub mod commit_log;
mod compat;
#[doc(hidden)]
pub mod config;
#[doc(hidden)]
pub mod consume_queue;
#[doc(hidden)]
pub mod counters;
#[doc(hidden)]
pub mod damage;
#[doc(hidden)]
pub mod delay_level;
#[doc(hidden)]
pub mod dispatch;
#[doc(hidden)]
pub mod dispatch_record;
#[doc(hidden)]
pub mod epochs;
#[doc(hidden)]
pub mod error;
#[doc(hidden)]
pub mod flush;
#[doc(hidden)]
pub mod gate;
#[cfg(test)]
mod golden;
mod heap;
#[doc(hidden)]
pub mod index;
#[doc(hidden)]
pub mod internal;
#[doc(hidden)]
pub mod io;
#[doc(hidden)]
pub mod log_store;
mod mend;
mod numbering;
#[doc(hidden)]
pub mod offset;
mod padding;
mod prefetch;
#[doc(hidden)]
pub mod read;
mod recent_records;
#[doc(hidden)]
pub mod recovery;
#[doc(hidden)]
pub mod region;
mod repair;
#[doc(hidden)]
pub mod retention;
mod scrub;
#[doc(hidden)]
pub mod signal;
mod sizes;
mod small_file;
#[doc(hidden)]
pub mod store;
mod sync_monitor;
#[doc(hidden)]
pub mod verify;

#[doc(hidden)]
pub use append::message::{AppendMessage, AppendOutcome, AppendResult};
#[doc(hidden)]
pub use append::{Appended, Author, ReplicaAppended, whole_len};
#[doc(hidden)]
pub use clock::StoreClock;
#[doc(hidden)]
pub use commit_log::preallocator::RoomTicket;
#[doc(hidden)]
pub use commit_log::{CommitLog, LogRead};
#[doc(hidden)]
pub use config::{FlushDiskType, StoreConfig, StoreRole};
#[doc(hidden)]
pub use consume_queue::{Blocking, ReadError};
#[doc(hidden)]
pub use delay_level::DelayLevels;
#[doc(hidden)]
pub use dispatch::{DispatchListener, Dispatched, FilterBits};
#[doc(hidden)]
pub use dispatch_record::DispatchRecord;
#[doc(hidden)]
pub use epochs::{Beginning, Epoch, EpochsContent, MOST_EPOCHS, Member, common_len, common_point};
#[doc(hidden)]
pub use error::{AppendError, ReplicaError};
pub use error::{Refusal, StoreError};
#[doc(hidden)]
pub use flush::{FlushOutcome, FlushWaiter};
#[doc(hidden)]
pub use gate::Shut;
#[doc(hidden)]
pub use log_store::LogStore;
#[doc(hidden)]
pub use offset::{PhysicalOffset, QueueOffset};
#[doc(hidden)]
pub use read::{GetRequest, GetResult, GetStatus, MessageFilter, NoFilter, QueryResult, Reader};
pub use recovery::RecoveryProgress;
#[doc(hidden)]
pub use recovery::RecoveryReport;
#[doc(hidden)]
pub use store::Store;
