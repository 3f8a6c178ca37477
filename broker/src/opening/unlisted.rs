//! Repairs the table of archived queue ranges after metadata records were lost from the journal. A lost record may have
//! listed a queue's last segment in the archive (tiered storage). Later segments would then record a wrong end for that
//! queue. If it was the queue's only segment, consumers would silently start after it.

use minimq_store::Store;

use crate::config::BrokerConfig;
use crate::state::{ArchiveEdit, ArchivedTopic, Change, Tables, archive_retention_hours};

/// Assumes that every message of an archived topic that has left the commit log is in the archive. For a queue without
/// a listed segment, the topic's manifest in the archive later supplies the real start offset.
pub(super) fn assume_archived(config: &BrokerConfig, store: &Store, tables: &Tables) {
    // The archived topics: those that the table lists with a retention, and those whose settings call for the archive.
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
        let entry = tables
            .archived
            .with_entry(&topic, Clone::clone)
            .unwrap_or_default();
        let mut unlisted = Vec::new();
        for queue in store.queues().of_topic(&topic) {
            let id = queue.queue_id();
            // The queue offsets that the table lists as archived.
            let listed = entry
                .queues
                .get(&id)
                .cloned()
                .unwrap_or(ArchivedTopic::UNKNOWN_START..0);
            // Offsets below the low watermark were purged or have expired, and need no listing.
            let first_unlisted = listed
                .end
                .max(tables.low_watermarks.first_queue_offset(&topic, id));
            // If messages before the start of the local queue are neither listed nor known to be lost, extend the
            // listed range over them.
            if entry.losses.skip_lost(id, first_unlisted) < queue.min_offset() {
                unlisted.push((id, listed.start..queue.min_offset()));
            }
        }
        let edit = ArchiveEdit::Queues(unlisted);
        tables.apply(Change::Archive { topic, edit });
    }
}
