//! What a broker tells about its archive.

use super::body;

body! {
    /// Answer to GET_ARCHIVE_STATUS (31071).
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct ArchiveStatus: Standard, large {
        /// Bytes of the log that are due for deletion, and wait for the archive.
        held_bytes: i64 = "heldBytes";
        /// How long the log stays on the local disk (`fileReservedTime`).
        local_hours: i64 = "localHours";
        /// The folder or bucket. `None`: the broker has no archive.
        location: Option<String> = "location";
        /// Whether the broker only reads the archive, until an operator lets it adopt it.
        is_read_only: bool = "readOnly";
        /// The topics that are archived or have a time of their own, by name.
        topics: Vec<TopicRetention> = "topics";
        /// Why the archive does not work.
        trouble: Option<String> = "trouble";
    }
}

body! {
    /// How far back a topic reaches at one broker, and where its messages are.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct TopicRetention: Standard {
        /// From which store time on the archive serves messages.
        archive_first_ms: Option<i64> = "archiveFirstMillis";
        /// The store time of the newest message in the archive.
        archive_last_ms: Option<i64> = "archiveLastMillis";
        /// Whether its messages are copied to the archive.
        is_archived: bool = "archived";
        /// The size of its segments.
        bytes: i64 = "bytes";
        /// Segments that have expired, and can still be brought back.
        expired_segments: i64 = "expiredSegments";
        /// How long it keeps its messages.
        hours: i64 = "hours";
        /// The store time of the oldest message on the local disk.
        local_first_ms: Option<i64> = "localFirstMillis";
        /// Messages that have left the log without reaching the archive.
        lost_messages: i64 = "lostMessages";
        /// The messages in its segments.
        messages: i64 = "messages";
        /// Its objects in the archive.
        segments: i64 = "segments";
        /// Its name.
        topic: String = "topic";
        /// Messages that are not in the archive yet.
        waiting_messages: i64 = "waitingMessages";
        /// The store time of the oldest message that is not in the archive yet.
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
        /// Where the next request goes on. `None`: all segments are checked.
        next: Option<String> = "next";
        /// How many segments were checked.
        segments: i64 = "segments";
    }
}

body! {
    /// A segment that is missing or damaged, or an unused object that must stay.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct ArchiveFault: Standard {
        /// Its name in the archive.
        object: String = "object";
        /// What is wrong with it.
        reason: String = "reason";
    }
}

body! {
    /// Answer to ADOPT_ARCHIVE (31073).
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct ArchiveAdoption: Standard, large {
        /// Later segments of the former owner, which the broker does not serve.
        abandoned: i64 = "abandoned";
        /// Segments that the broker did not know, and now serves.
        added: i64 = "added";
        /// Segments that the broker knew, and the archive no longer has.
        dropped: i64 = "dropped";
        /// Messages that were given up.
        lost_messages: i64 = "lostMessages";
        /// Topics that have segments, but no `reserve.time` that needs them.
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
        /// Up to 10,000 other unused objects, which are never removed.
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
        /// Its size.
        bytes: i64 = "bytes";
        /// Its name.
        name: String = "name";
    }
}

body! {
    /// Answer to RECOVER_EXPIRED_MESSAGES (31075).
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct ArchiveRecovery: Standard {
        /// How long the topic keeps its messages now.
        hours: i64 = "hours";
        /// The time that would bring back the rest. `None`: nothing is left.
        hours_for_all: Option<i64> = "hoursForAll";
        /// The messages that are back.
        messages: i64 = "messages";
    }
}
