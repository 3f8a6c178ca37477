//! Finds archived messages by their offset in the log, and by key.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use minimq_archive::{KeyQuery, Topic};
use minimq_protocol::MessageView;
use minimq_store::internal::Archive;
use minimq_store::{ReadError, Store, StoreError};

use crate::log::records::message_at;

use super::{ArchiveReads, PATIENCE};

/// The Java client waits 15 s for a query by key.
const KEY_PATIENCE: Duration = Duration::from_secs(14);
/// So many topics are searched at once for a log offset.
const SIDE_BY_SIDE: usize = 16;

impl ArchiveReads {
    /// The message that a client names by its offset in the log, from there or from the archive. May wait for both.
    ///
    /// `likely_topic` only saves requests: clients name a retry's first topic, or leave out their namespace.
    pub(crate) fn message_at(
        &self,
        store: &Store,
        at: i64,
        likely_topic: Option<&str>,
    ) -> Result<Option<MessageView>, ReadError> {
        if let Some(message) = message_at(store, at)? {
            // A broker that ran before its archive was restored has used some log offsets again.
            let rival =
                likely_topic.filter(|topic| *topic != message.topic() && self.replaces(topic, at));
            if let Some(topic) = rival
                && let Some(record) = self.wait(PATIENCE, self.record_at(topic, at))?
            {
                return Ok(MessageView::parse(record).ok());
            }
            return Ok(Some(message));
        }
        let record = self.wait(PATIENCE, self.record_of_any_topic(at, likely_topic))?;
        Ok(record.and_then(|record| MessageView::parse(record).ok()))
    }

    async fn record_of_any_topic(
        &self,
        at: i64,
        likely_topic: Option<&str>,
    ) -> io::Result<Option<Bytes>> {
        if let Some(topic) = likely_topic
            && let Ok(Some(record)) = self.record_at(topic, at).await
        {
            return Ok(Some(record));
        }
        let mut topics = self.archived.topics();
        topics.retain(|topic| self.may_have(topic, at));
        // One topic's damaged segment must not hide another topic's message.
        let mut failure = None;
        for topics in topics.chunks(SIDE_BY_SIDE) {
            for found in join_all(topics.iter().map(|topic| self.record_at(topic, at))).await {
                match found {
                    Ok(Some(record)) => return Ok(Some(record)),
                    Ok(None) => {}
                    Err(error) => failure = Some(error),
                }
            }
        }
        failure.map_or(Ok(None), Err)
    }

    fn may_have(&self, topic: &str, at: i64) -> bool {
        let segments = self.archived.segments(topic);
        let next = segments.get(segments.partition_point(|segment| segment.to <= at));
        next.is_some_and(|segment| segment.from <= at) && at >= self.floors.below(topic)
    }

    async fn record_at(&self, name: &str, at: i64) -> io::Result<Option<Bytes>> {
        if !self.may_have(name, at) {
            return Ok(None);
        }
        let segments = &self.archived.segments(name);
        self.reader()?.record_at(Topic { name, segments }, at).await
    }

    /// Whether a topic has archived messages below a log offset.
    pub(crate) fn has_below(&self, topic: &str, at: i64) -> bool {
        let segments = self.archived.segments(topic);
        segments
            .first()
            .is_some_and(|first| first.from.max(self.floors.below(topic)) < at)
    }

    /// The newest archived records with a key, the oldest first. May wait for the archive.
    pub(crate) fn with_key(
        &self,
        name: &str,
        query: KeyQuery<'_>,
    ) -> Result<Vec<Bytes>, StoreError> {
        self.with_key_within(KEY_PATIENCE, name, query)
    }

    pub(crate) fn with_key_within(
        &self,
        timeout: Duration,
        name: &str,
        mut query: KeyQuery<'_>,
    ) -> Result<Vec<Bytes>, StoreError> {
        if query.max == 0 || !self.has_below(name, query.log.end) {
            return Ok(Vec::new());
        }
        query.log.start = query.log.start.max(self.floors.below(name));
        let segments = &self.archived.segments(name);
        self.wait(timeout, async {
            self.reader()?
                .find_by_key(Topic { name, segments }, &query)
                .await
        })
    }
}
