//! JSON answers to admin requests about a broker's archive.
//!
//! A *segment* is an archive object that holds messages of one topic. An *orphan* is an object that the broker does not
//! use and that may be removed. Only one broker, the *owner*, may write to an archive; another broker *adopts* the
//! archive to become its owner.

use super::body;

body! {
    /// Answer to GET_ARCHIVE_STATUS (31071).
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct ArchiveStatus: Standard, large {
        /// Bytes of the commit log that have expired, but are kept until they are archived.
        held_bytes: i64 = "heldBytes";
        /// How many hours the log stays on the local disk (`fileReservedTime`).
        local_hours: i64 = "localHours";
        /// The folder or bucket. `None`: the broker has no archive.
        location: Option<String> = "location";
        /// Whether the broker may only read the archive, because it has not adopted it yet.
        is_read_only: bool = "readOnly";
        /// The topics that are archived or have their own retention time, sorted by name.
        topics: Vec<TopicRetention> = "topics";
        /// The error that keeps the archive from working, if any.
        trouble: Option<String> = "trouble";
    }
}

body! {
    /// The retention of one topic at one broker, on the local disk and in the archive.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct TopicRetention: Standard {
        /// The store time at which the topic's readable messages in the archive begin, ms since 1970.
        archive_first_ms: Option<i64> = "archiveFirstMillis";
        /// The store time of the newest message in the archive, ms since 1970.
        archive_last_ms: Option<i64> = "archiveLastMillis";
        /// Whether the topic's messages are copied to the archive.
        is_archived: bool = "archived";
        /// The total size of the topic's segments.
        bytes: i64 = "bytes";
        /// The number of segments that have expired but are not deleted yet, and so can still be recovered.
        expired_segments: i64 = "expiredSegments";
        /// The topic's retention time, in hours.
        hours: i64 = "hours";
        /// The store time of the oldest message on the local disk, ms since 1970.
        local_first_ms: Option<i64> = "localFirstMillis";
        /// Messages that were deleted from the commit log before they were archived.
        lost_messages: i64 = "lostMessages";
        /// The number of messages in the topic's segments.
        messages: i64 = "messages";
        /// The number of the topic's segments.
        segments: i64 = "segments";
        /// The topic's name.
        topic: String = "topic";
        /// Messages that are not in the archive yet.
        waiting_messages: i64 = "waitingMessages";
        /// The store time of the oldest message that is not in the archive yet, ms since 1970.
        waiting_since_ms: Option<i64> = "waitingSinceMillis";
    }
}

body! {
    /// Answer to VERIFY_ARCHIVE (31072).
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct ArchiveCheck: Standard, large {
        /// The size of the checked segments.
        bytes: i64 = "bytes";
        /// The segments that are missing or damaged.
        faults: Vec<ArchiveFault> = "faults";
        /// The messages in the checked segments.
        messages: i64 = "messages";
        /// The pagination cursor for the next request. `None` once all segments are checked.
        next: Option<String> = "next";
        /// How many segments were checked.
        segments: i64 = "segments";
    }
}

body! {
    /// An object with a problem: a missing or damaged segment (in `ArchiveCheck`), or an unused object that must not be
    /// removed (in `ArchiveOrphans`).
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct ArchiveFault: Standard {
        /// The object's name in the archive.
        object: String = "object";
        /// What is wrong with the object.
        reason: String = "reason";
    }
}

body! {
    /// Answer to ADOPT_ARCHIVE (31073).
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct ArchiveAdoption: Standard, large {
        /// The number of the former owner's segments that are not adopted, because they end later in the log than the
        /// last segment that the broker now serves.
        abandoned: i64 = "abandoned";
        /// The number of segments that the broker found in the archive, and now serves.
        added: i64 = "added";
        /// The number of segments that the broker used to serve, but that are missing from the archive.
        dropped: i64 = "dropped";
        /// The number of messages of the missing segments that could not be recovered.
        lost_messages: i64 = "lostMessages";
        /// Topics whose segments were not adopted, because their retention time (`reserve.time`) is too short to need
        /// the archive.
        skipped_topics: Vec<String> = "skippedTopics";
    }
}

body! {
    /// Answer to FIND_ARCHIVE_ORPHANS (31074).
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct ArchiveOrphans: Standard, large {
        /// The size of all orphans.
        bytes: i64 = "bytes";
        /// How many orphans were found.
        count: i64 = "count";
        /// Up to 10,000 unused objects that do not count as orphans and are never removed, each with the reason.
        kept: Vec<ArchiveFault> = "kept";
        /// The first 10,000 orphans.
        objects: Vec<ArchiveObject> = "objects";
    }
}

body! {
    /// An object in the archive.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct ArchiveObject: Standard {
        /// The object's size.
        bytes: i64 = "bytes";
        /// The object's name.
        name: String = "name";
    }
}

body! {
    /// Answer to RECOVER_EXPIRED_MESSAGES (31075).
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct ArchiveRecovery: Standard {
        /// The topic's current retention time, in hours. Messages older than this are not recovered.
        hours: i64 = "hours";
        /// The retention time, in hours, that would recover the older messages too. `None` if no message is older.
        hours_for_all: Option<i64> = "hoursForAll";
        /// The number of recovered messages.
        messages: i64 = "messages";
    }
}
