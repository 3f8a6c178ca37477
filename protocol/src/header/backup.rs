//! Headers of the requests with which a backup tool copies a broker's commit log. Only mini-MQ has them.

use super::header;

/// The maximum number of bytes that one `READ_LOG` request reads.
pub const LONGEST_LOG_READ: i64 = 8 << 20;

header! {
    /// The answer to `BEGIN_BACKUP` (31041). Its body is the store's queue list, packed with zlib.
    pub struct BeginBackupResponse<'a> {
        /// The name that master and slaves share.
        broker_name: &'a str = b"brokerName",
        /// The size of each commit log file.
        file_size: i64 = b"fileSize",
        /// The first offset of the log.
        first: i64 = b"first",
        /// The end of the log. Every message that this broker has acknowledged lies below this offset.
        end: i64 = b"end",
        /// The broker's clock, ms since 1970.
        time: i64 = b"time",
    }

    /// Request `READ_LOG` (31042). The range must lie within one log file. The answer's body has the bytes.
    pub struct ReadLogRequest {
        /// Offset in the log.
        offset: i64 = b"offset",
        /// Up to [`LONGEST_LOG_READ`].
        length: i64 = b"length",
    }
}
