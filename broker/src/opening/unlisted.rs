//! Repairs `tables.archived` at startup, after records of the journal were lost.
//!
//! The table lists the range of archived offsets of each queue. If the record of a queue's latest upload is lost, that
//! range ends too early, and later segments would record the wrong end. If that was the queue's only upload, the queue
//! has no range, and consumers would silently skip its archived messages.

use minimq_store::Store;

use crate::config::BrokerConfig;
use crate::state::{ArchiveEdit, ArchivedTopic, Change, Tables, archive_retention_hours};

/// Extends each queue's archived range up to the queue's first local message. This assumes that the messages which have
/// left the commit log are in the archive. A queue without a range starts at `UNKNOWN_START`, until the topic's
/// manifest supplies the real start.
pub(super) fn extend_archived_ranges(config: &BrokerConfig, store: &Store, tables: &Tables) {
    let mut topics = tables.archived.topics();
    topics.retain(|topic| tables.recorded_retention_hours(topic) > 0);
    if config.archive.configured_location().is_some() {
        topics.extend(
            tables
                .topics
                .names_where(|topic| archive_retention_hours(config, topic).is_some()),
        );
    }
    for topic in topics {
        let archived_topic = tables
            .archived
            .with_entry(&topic, Clone::clone)
            .unwrap_or_default();
        let mut extended_ranges = Vec::new();
        for queue in store.queues().of_topic(&topic) {
            let id = queue.queue_id();
            let listed = archived_topic
                .queues
                .get(&id)
                .cloned()
                .unwrap_or(ArchivedTopic::UNKNOWN_START..0);
            // Offsets below the low watermark were purged or have expired, and need no listing.
            let first_unlisted = listed
                .end
                .max(tables.low_watermarks.first_queue_offset(&topic, id));
            // Extend the range if some messages before the local queue's start are neither listed nor known to be lost.
            if archived_topic.losses.skip_lost(id, first_unlisted) < queue.min_offset() {
                extended_ranges.push((id, listed.start..queue.min_offset()));
            }
        }
        let edit = ArchiveEdit::Queues(extended_ranges);
        tables.apply(Change::Archive { topic, edit });
    }
}
