//! Headers of the requests with which a backup tool copies a broker's commit log. `BEGIN_BACKUP` returns the log's
//! offset range, and `READ_LOG` reads it piece by piece. Only mini-MQ has these requests.

use super::header;

/// The maximum number of bytes that one `READ_LOG` request reads.
pub const LONGEST_LOG_READ: i64 = 8 << 20;

header! {
    /// The answer to `BEGIN_BACKUP`. Its body is the list of the store's queues, compressed with zlib.
    pub struct BeginBackupResponse<'a> {
        /// The name of the broker set.
        broker_name: &'a str = b"brokerName",
        /// The size of each commit log file, in bytes.
        file_size: i64 = b"fileSize",
        /// The first offset of the log.
        first: i64 = b"first",
        /// The end of the log. Every message that this broker has acknowledged lies below this offset.
        end: i64 = b"end",
        /// The broker's clock, ms since 1970.
        time: i64 = b"time",
    }

    /// Request `READ_LOG`. The range must lie within one log file. The answer's body has the bytes.
    pub struct ReadLogRequest {
        /// The commit log offset of the first byte to read.
        offset: i64 = b"offset",
        /// The number of bytes to read, at most [`LONGEST_LOG_READ`].
        length: i64 = b"length",
    }
}

/// In a `READ_LOG` request: the backup tool reports that the record at the requested offset is damaged. The broker then
/// checks that record.
pub const DAMAGED_FIELD: &str = "damaged";

/// In the answer to `BEGIN_BACKUP`: the last part of the returned log range is not confirmed, so a failover may remove
/// it.
pub const UNCONFIRMED_FIELD: &str = "unconfirmed";

/// In a `READ_LOG` request: reports that a backup has succeeded. The broker exports the time of this report as a
/// metric.
pub const BACKED_UP_FIELD: &str = "backedUp";
