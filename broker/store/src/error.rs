//! Errors of the store.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::offset::PhysicalOffset;

/// An error of the whole store.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The operating system reported an error.
    #[error("{path}: {operation} failed: {source}")]
    Io {
        /// File or folder.
        path: PathBuf,
        /// The operation, as a verb.
        operation: &'static str,
        /// The system's error.
        #[source]
        source: io::Error,
    },
    /// Messages that only the archive has could not be read.
    #[error("the archive: read failed: {0}")]
    Archive(#[source] io::Error),
    /// Another process (or this one) has the store open.
    #[error(
        "{path} is locked: another broker has this store open; stop it or set another storePathRootDir"
    )]
    Locked {
        /// The `lock` file.
        path: PathBuf,
    },
    /// An invalid setting.
    #[error("{key}={value}: {reason}")]
    Config {
        /// The configuration key.
        key: &'static str,
        /// Its value.
        value: String,
        /// What is wrong, and which values are allowed.
        reason: String,
    },
    /// The files on disk were made with another size setting.
    #[error(
        "{path}: {len} bytes long, but {key} is {expected}; set {key} to the size the store was made with"
    )]
    FileSize {
        /// The file.
        path: PathBuf,
        /// Its length.
        len: u64,
        /// The length according to the setting.
        expected: u64,
        /// The key of the setting.
        key: &'static str,
    },
    /// A file that does not belong in a folder of the store.
    #[error("{path}: not a file of the store ({reason}); move it away")]
    StrayFile {
        /// The file or folder.
        path: PathBuf,
        /// The reason.
        reason: &'static str,
    },
    /// The store refuses messages because of an earlier failure.
    #[error("{0}")]
    Refused(Arc<Refusal>),
    /// The store was closed.
    #[error("the store is closed")]
    Closed,
}

impl StoreError {
    /// The error for a store whose consume queues refer to messages although `folder`, the folder of the commit log,
    /// has no log file.
    #[must_use]
    pub fn missing_log(folder: &Path) -> Self {
        Self::Config {
            key: "storePathCommitLog",
            value: folder.display().to_string(),
            reason: "the queues name messages, but this folder has no file of the log. Mount its volume, or correct \
                     the key. If the messages are lost for good, start with an empty storePathRootDir, or one that has \
                     only the folder config"
                .to_owned(),
        }
    }

    /// Whether the disk is full, or a quota is used up.
    pub(crate) fn lacks_space(&self) -> bool {
        matches!(self, Self::Io { source, .. } if minimq_common::atomic_file::lacks_space(source))
    }

    /// An [`StoreError::Io`].
    pub fn io(path: impl AsRef<Path>, operation: &'static str, source: io::Error) -> Self {
        Self::Io {
            path: path.as_ref().to_owned(),
            operation,
            source,
        }
    }
}

/// Why the store refuses messages. All senders get this error until the reason is gone.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{path}: {reason}")]
pub struct Refusal {
    /// The affected file or folder.
    pub path: PathBuf,
    /// What happened, with the system's message.
    pub reason: String,
    /// Whether a restart is necessary, because after a failed write or fsync it is unknown what is on disk.
    pub until_restart: bool,
}

/// Why a message was not appended. The log contains nothing of it. Each variant's description begins with RocketMQ's
/// name for that status.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// MESSAGE_ILLEGAL: the body is longer than `maxMessageSize`.
    #[error("body of {len} bytes is longer than maxMessageSize {max}")]
    BodyTooLong { len: usize, max: usize },
    /// MESSAGE_ILLEGAL: the topic is empty, longer than 127 bytes, or not storable.
    #[error("topic of {len} bytes: must have 1 to 127 bytes and no zero byte")]
    TopicIllegal { len: usize },
    /// PROPERTIES_SIZE_EXCEEDED: longer than 32767 bytes.
    #[error("properties of {len} bytes are longer than 32767")]
    PropertiesTooLong { len: usize },
    /// MESSAGE_ILLEGAL: after a crash, these properties would look like incompletely written ones.
    #[error("properties are not storable: {reason}")]
    PropertiesIllegal { reason: &'static str },
    /// MESSAGE_ILLEGAL: the record (or the batch as a whole) fits into no commit-log file.
    #[error(
        "{len} bytes (with 8 bytes of end mark) do not fit into a commit-log file of {file_size}"
    )]
    LargerThanFile {
        /// Length of the record or of the batch's records.
        len: u64,
        /// `mappedFileSizeCommitLog`.
        file_size: u64,
    },
    /// MESSAGE_ILLEGAL: another message of the same batch was refused, so this one is too.
    #[error("another message of the batch was refused")]
    BatchRefused,
    /// SERVICE_NOT_AVAILABLE: the store refuses all sends, for the enclosed reason.
    #[error("sends are refused: {0}")]
    Refused(Arc<Refusal>),
    /// CREATE_MAPEDFILE_FAILED: the next commit-log file could not be made in time.
    #[error("no next commit-log file: {0}")]
    NoNextFile(Arc<Refusal>),
    /// SERVICE_NOT_AVAILABLE: the store is closing or closed.
    #[error("the store is closed")]
    Closed,
}

/// Why a slave did not append data from its master's log. Invalid data leaves the local log unchanged. Valid data that
/// spans several log files is appended file by file, so the earlier parts stay if the store refuses a later one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplicaError {
    /// The data does not begin where the local log ends.
    #[error("bytes of offset {at} were offered, but the commit log goes on at {end}")]
    WrongPlace {
        /// Where the bytes belong.
        at: PhysicalOffset,
        /// The end of the log. For an empty log, the start of the file that would contain the first byte.
        end: PhysicalOffset,
    },
    /// The data ends inside a record, or inside an end mark.
    #[error("the record at offset {at} is cut short")]
    CutShort { at: PhysicalOffset },
    /// A record with a valid header but a damaged body or damaged properties.
    #[error("the record of {size} bytes at offset {at} is damaged: {reason}")]
    Damaged {
        at: PhysicalOffset,
        size: usize,
        reason: String,
    },
    /// There is no record at this offset, or the record's header states another offset.
    #[error("no record at offset {at}: {reason}")]
    NoRecord { at: PhysicalOffset, reason: String },
    /// The files of the master's log have another length.
    #[error(
        "the master's commit-log file ends elsewhere than the one here, which has {file_size} bytes: give this broker \
         the master's mappedFileSizeCommitLog and an empty store"
    )]
    FileSize {
        /// Length of the local files.
        file_size: u64,
    },
    /// The store refuses data at present.
    #[error(transparent)]
    Store(#[from] AppendError),
}
