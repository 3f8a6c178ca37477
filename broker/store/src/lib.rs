//! The message store: it reads and writes the file formats of RocketMQ 4.9 and appends almost at the speed of memory. A
//! message is only acknowledged as being on disk when it is. The API is synchronous. The store has its own threads and
//! uses neither the network nor an async runtime.
//!
//! Start reading with [`log_store`] (opening and closing), [`append`] (how a message gets into the log), [`commit_log`]
//! (the files of the log) and [`recovery`] (what is valid after a crash). `README.md` of this crate has the layout of
//! every file.
//!
//! | module | what |
//! |---|---|
//! | [`store`] | the whole store: log, queues, index and their threads |
//! | [`log_store`] | the log of an open store: opening, appending, flushing, closing |
//! | [`append`] | appends messages to the log |
//! | [`commit_log`] | the files of the log, and reading them |
//! | [`flush`], [`checkpoint`] | writes the log to disk, and records what is there |
//! | [`gate`] | whether messages are accepted |
//! | [`damage`] | damaged parts of the log, which are never served |
//! | [`epochs`] | the replication state of a store |
//! | [`config`] | all limits and paths, with their RocketMQ keys |
//! | [`error`] | why the store did not open, and why a message was refused |
//! | [`offset`] | [`PhysicalOffset`], [`QueueOffset`] |
//! | [`delay_level`] | when delayed messages are due |
//! | [`dispatch_record`] | the data of a record that consume queues and index need |
//! | [`dispatch`] | the threads that fill queues and index from the log |
//! | [`read`] | reads messages by queue offset, by offset in the log, by key, by time |
//! | [`retention`] | deletes old files; full disks |
//! | [`io`] | the disk: the real one, and a simulated one whose power can be cut |
//! | [`consume_queue`] | queues: entries that refer to records in the log, and their extensions |
//! | [`index`] | hash files that find messages by key |
//! | [`region`] | files mapped into memory; contains all `unsafe` code |
//! | [`signal`], [`clock`], [`counters`] | waking threads, time, statistics |
//! | [`recovery`] | finds the valid part of the log after a stop, and cuts the rest |
//! | [`verify`] | reads a store without changing it, for tools |
//!
//! Not here: the network protocol, permissions of topics, and the services for delayed messages and transactions (the
//! broker crate).

#![deny(unsafe_code)]

pub mod append;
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
pub mod index;
pub mod io;
pub mod log_store;
pub mod offset;
mod prefetch;
pub mod read;
mod recent_records;
pub mod recovery;
pub mod region;
pub mod retention;
pub mod signal;
mod sizes;
pub mod store;
pub mod verify;

pub use append::message::{AppendMessage, AppendOutcome, AppendResult};
pub use append::{Appended, ReplicaAppended, whole_len};
pub use clock::StoreClock;
pub use commit_log::preallocator::RoomTicket;
pub use commit_log::{CommitLog, LogRead};
pub use config::{FlushDiskType, StoreConfig, StoreRole};
pub use consume_queue::{Blocking, ReadError};
pub use delay_level::DelayLevels;
pub use dispatch::{DispatchListener, Dispatched, FilterBits};
pub use dispatch_record::DispatchRecord;
pub use epochs::{Beginning, Epoch, EpochsContent, MOST_EPOCHS, Member, common_len, common_point};
pub use error::{AppendError, Refusal, ReplicaError, StoreError};
pub use flush::{FlushOutcome, FlushWaiter};
pub use log_store::LogStore;
pub use offset::{PhysicalOffset, QueueOffset};
pub use read::{GetRequest, GetResult, GetStatus, MessageFilter, NoFilter, QueryResult, Reader};
pub use recovery::{RecoveryProgress, RecoveryReport};
pub use store::Store;
