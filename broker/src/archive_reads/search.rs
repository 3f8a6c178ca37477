//! Looks up archived messages by log offset and by key. Segments belong to topics, so a lookup by offset may have to
//! try several topics. Messages below a topic's low watermark are not returned.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use minimq_archive::{KeyQuery, Topic};
use minimq_protocol::MessageView;
use minimq_store::read::archived::Archive;
use minimq_store::{ReadError, Store, StoreError};

use super::{ARCHIVE_READ_TIMEOUT, ArchiveReads};
use crate::log::records::message_at;

/// Just below the 15 s for which the Java client waits for a query by key.
const KEY_QUERY_TIMEOUT: Duration = Duration::from_secs(14);
const MAX_CONCURRENT_TOPICS: usize = 16;

impl ArchiveReads {
    /// Reads the message at a commit log offset, from the local log or else from the archive. May block on both.
    ///
    /// `likely_topic` is a hint that saves requests. It can be wrong: clients name a retried message's original topic,
    /// or leave out their namespace.
    pub(crate) fn message_at(
        &self,
        store: &Store,
        log_offset: i64,
        likely_topic: Option<&str>,
    ) -> Result<Option<MessageView>, ReadError> {
        if let Some(message) = message_at(store, log_offset)? {
            // A local and an archived message can have the same log offset, if the broker lost its store and accepted
            // messages before `--restore-archive` ran. The archived one wins if it is in the restored range of
            // `likely_topic`.
            let restored_topic = likely_topic
                .filter(|topic| *topic != message.topic() && self.replaces(topic, log_offset));
            if let Some(topic) = restored_topic
                && let Some(record) =
                    self.block_on_read(ARCHIVE_READ_TIMEOUT, self.record_at(topic, log_offset))?
            {
                return Ok(MessageView::parse(record).ok());
            }
            return Ok(Some(message));
        }
        let record = self.block_on_read(
            ARCHIVE_READ_TIMEOUT,
            self.record_of_any_topic(log_offset, likely_topic),
        )?;
        Ok(record.and_then(|record| MessageView::parse(record).ok()))
    }

    async fn record_of_any_topic(
        &self,
        log_offset: i64,
        likely_topic: Option<&str>,
    ) -> io::Result<Option<Bytes>> {
        if let Some(topic) = likely_topic
            && let Ok(Some(record)) = self.record_at(topic, log_offset).await
        {
            return Ok(Some(record));
        }
        let mut topics = self.archived.topics();
        topics.retain(|topic| self.may_contain(topic, log_offset));
        // One topic's damaged segment must not hide another topic's message.
        let mut failure = None;
        for chunk in topics.chunks(MAX_CONCURRENT_TOPICS) {
            for found in join_all(chunk.iter().map(|topic| self.record_at(topic, log_offset))).await
            {
                match found {
                    Ok(Some(record)) => return Ok(Some(record)),
                    Ok(None) => {}
                    Err(error) => failure = Some(error),
                }
            }
        }
        failure.map_or(Ok(None), Err)
    }

    fn may_contain(&self, topic: &str, log_offset: i64) -> bool {
        let segments = self.archived.segments(topic);
        let candidate = segments.get(segments.partition_point(|segment| segment.to <= log_offset));
        candidate.is_some_and(|segment| segment.from <= log_offset)
            && log_offset >= self.low_watermarks.log_offset(topic)
    }

    async fn record_at(&self, name: &str, log_offset: i64) -> io::Result<Option<Bytes>> {
        if !self.may_contain(name, log_offset) {
            return Ok(None);
        }
        let segments = &self.archived.segments(name);
        self.reader()?
            .record_at(Topic { name, segments }, log_offset)
            .await
    }

    /// Whether the topic's unexpired part of the archive begins below `log_offset`.
    pub(crate) fn has_below(&self, topic: &str, log_offset: i64) -> bool {
        let segments = self.archived.segments(topic);
        segments
            .first()
            .is_some_and(|first| first.from.max(self.low_watermarks.log_offset(topic)) < log_offset)
    }

    /// The newest `query.max` archived records that have the key, ordered from old to new. May block on the archive.
    pub(crate) fn find_by_key(
        &self,
        name: &str,
        query: KeyQuery<'_>,
    ) -> Result<Vec<Bytes>, StoreError> {
        self.find_by_key_within(KEY_QUERY_TIMEOUT, name, query)
    }

    pub(crate) fn find_by_key_within(
        &self,
        timeout: Duration,
        name: &str,
        mut query: KeyQuery<'_>,
    ) -> Result<Vec<Bytes>, StoreError> {
        if query.max == 0 || !self.has_below(name, query.log.end) {
            return Ok(Vec::new());
        }
        query.log.start = query.log.start.max(self.low_watermarks.log_offset(name));
        let segments = &self.archived.segments(name);
        self.block_on_read(timeout, async {
            self.reader()?
                .find_by_key(Topic { name, segments }, &query)
                .await
        })
    }
}
