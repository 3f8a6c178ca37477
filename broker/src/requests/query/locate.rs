//! Finds messages by key or id across all topics that the caller may read, and reports the delivery state of each.
//! Searches first the commit log, and then the archive.
//!
//! One message can have several records: in an internal topic while it waits, in the topic to which it was sent, and in
//! a group's retry or dead-letter topic. `record.topic()` is where a record is stored, and `state.topic` is where its
//! message was sent.
//!
//! The answer's `failures` list the groups that failed to consume a message, its `gaps` say what could not be searched,
//! and `is_cut` says that a limit was reached.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use minimq_archive::KeyQuery;
use minimq_common::acl::{AccessLevel, Rights, is_retry_or_dlq_topic};
use minimq_protocol::report::locate::{
    FailedDelivery, LocateQuery, Location, Locations, Stage, original_message_key,
};
use minimq_protocol::{Command, MessageView, name};
use minimq_store::ReadError;
use tokio::time::Instant;

use super::super::context::{Handled, success};
use super::states::{RecordState, WAITING_TOPICS, group_states};
use crate::base::Refusal;
use crate::log::records::message_at;
use crate::services::Broker;

/// Maximum number of records that one request reads from the log.
const MAX_CANDIDATES: usize = 4096;
/// This limit and the next keep an answer small enough for one frame.
const MAX_RECORD_BYTES: usize = 8 << 20;
const MAX_GROUP_STATES: usize = 10_000;
/// How long a search waits for the index to catch up with the log.
const INDEX_WAIT: Duration = Duration::from_millis(500);
/// The time limit for all index lookups. Each topic costs a lookup in each index file, which is slow if the files are
/// not cached.
const INDEX_TIMEOUT: Duration = Duration::from_secs(4);
/// Short, because the search occupies one of the few slots for admin requests.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(1);
/// Applies instead if the request names a topic with archived messages.
const ARCHIVE_TIMEOUT_OF_ONE_TOPIC: Duration = Duration::from_secs(8);
/// The index rounds times down by up to this much.
const INDEX_RESOLUTION_MS: i64 = 1000;

pub(crate) fn locate(broker: &Arc<Broker>, request: &Command, rights: &Rights) -> Handled {
    let query = LocateQuery::from_json(&request.body).map_err(Refusal::invalid_query)?;
    let mut search = Search {
        broker,
        rights,
        topic: request.ext.get("topic"),
        query: &query,
        answer: Locations::default(),
        record_bytes: 0,
        group_state_count: 0,
    };
    let topics = search.topics();
    let log_start = search.search_log(&topics)?;
    search.search_archive(&topics, log_start)?;
    Ok(success(request).with_body(search.answer.to_wire()))
}

struct Search<'s> {
    broker: &'s Broker,
    rights: &'s Rights,
    topic: Option<&'s str>,
    query: &'s LocateQuery,
    answer: Locations,
    record_bytes: usize,
    group_state_count: usize,
}

impl Search<'_> {
    fn may_read(&self, topic: &str) -> bool {
        self.rights.allows([AccessLevel::Read.on_topic(topic)])
    }

    /// The topics to search: the named topic, or else all readable ones. `WAITING_TOPICS` and all retry and dead-letter
    /// topics are always added. They hold messages of many topics, so their records are checked one by one later.
    fn topics(&self) -> Vec<String> {
        let mut others = self.broker.topics.names_where(|_| true);
        others.retain(|topic| {
            is_retry_or_dlq_topic(topic)
                || self.topic.is_none() && !name::is_system_topic(topic) && self.may_read(topic)
        });
        others.retain(|topic| Some(topic.as_str()) != self.topic);
        let searched_first = self.topic.into_iter().chain(WAITING_TOPICS);
        searched_first.map(str::to_owned).chain(others).collect()
    }

    /// The end of the period to search in `topic`. A message sent in the period may have failed later, so there is no
    /// end for retry and dead-letter topics, nor for `SCHEDULE_TOPIC`, where retries wait for their delay.
    fn end_ms(&self, topic: &str) -> i64 {
        if is_retry_or_dlq_topic(topic) || topic == name::SCHEDULE_TOPIC {
            i64::MAX
        } else {
            self.query.end_ms
        }
    }

    /// The log offsets of the newest records that may have the key. Returns up to `MAX_CANDIDATES + 1`, so that the
    /// caller can detect truncation.
    fn candidates(&mut self, topics: &[String]) -> Result<BTreeSet<i64>, Refusal> {
        let store = &self.broker.store;
        let indexer = store.indexer().ok_or_else(|| {
            Refusal::error("keys are found through the index: set messageIndexEnable=true")
        })?;
        if !indexer.wait_for(store.log().max_offset(), INDEX_WAIT) {
            let gap = "the index lacks the newest messages: search again later";
            self.answer.gaps.push(gap.to_owned());
        }
        let deadline = Instant::now() + INDEX_TIMEOUT;
        let begin_ms = self.query.begin_ms.saturating_sub(INDEX_RESOLUTION_MS);
        let mut offsets = BTreeSet::new();
        for topic in topics {
            if Instant::now() > deadline {
                self.answer.gaps.push(format!(
                    "not all topics were searched within {} s: name a topic or a period",
                    INDEX_TIMEOUT.as_secs()
                ));
                break;
            }
            let (key, times) = (&self.query.key, begin_ms..=self.end_ms(topic));
            offsets.extend(store.reader().offsets_with_key(
                topic,
                key,
                times,
                MAX_CANDIDATES + 1,
            )?);
            while offsets.len() > MAX_CANDIDATES + 1 {
                offsets.pop_first();
            }
        }
        Ok(offsets)
    }

    /// Searches the commit log, newest first. Returns the log offset below which the archive must be searched, normally
    /// the log's start. If retention has meanwhile deleted records that this search has read, returns the offset of the
    /// oldest one, so that the archive does not report them again.
    fn search_log(&mut self, topics: &[String]) -> Result<i64, Refusal> {
        let store = &self.broker.store;
        let candidates = self.candidates(topics)?;
        let mut oldest_read = i64::MAX;
        for &log_offset in candidates.iter().rev() {
            if self.answer.is_cut {
                break;
            }
            if let Some(record) =
                message_at(store, log_offset).map_err(ReadError::into_store_error)?
            {
                oldest_read = log_offset;
                self.add_if_match(record)?;
            }
        }
        self.answer.is_cut |= candidates.len() > MAX_CANDIDATES;
        Ok(oldest_read.min(store.log().min_offset().get()))
    }

    fn search_archive(&mut self, topics: &[String], log_start: i64) -> Result<(), Refusal> {
        let archive = &self.broker.archive_reads;
        let timeout = match self.topic {
            Some(topic) if archive.has_below(topic, log_start) => ARCHIVE_TIMEOUT_OF_ONE_TOPIC,
            _ => ARCHIVE_TIMEOUT,
        };
        let deadline = Instant::now() + timeout;
        let mut unsearched = Vec::new();
        for topic in topics {
            if self.answer.is_cut || !archive.has_below(topic, log_start) || !self.may_read(topic) {
                continue;
            }
            let Some(time_left) = deadline.checked_duration_since(Instant::now()) else {
                unsearched.push(format!("{topic}: no time was left"));
                continue;
            };
            let query = KeyQuery {
                key: &self.query.key,
                times: self.query.begin_ms..=self.end_ms(topic),
                log: 0..log_start,
                // One more than fits, to detect truncation.
                max: self.remaining_capacity() + 1,
            };
            match archive.find_by_key_within(time_left, topic, query) {
                Ok(records) => (records.into_iter().rev())
                    .filter_map(|record| MessageView::parse(record).ok())
                    .try_for_each(|record| self.add_if_match(record))?,
                Err(error) => unsearched.push(format!("{topic}: {error}")),
            }
        }
        if let Some(first) = unsearched.first() {
            self.answer.gaps.push(format!(
                "the archive was not searched for {} of the topics ({first}): name a topic or a period",
                unsearched.len()
            ));
        }
        Ok(())
    }

    fn remaining_capacity(&self) -> usize {
        let max = usize::try_from(self.query.max).unwrap_or(0);
        max.min(MAX_CANDIDATES)
            .saturating_sub(self.answer.messages.len())
    }

    fn add_if_match(&mut self, record: MessageView) -> Result<(), Refusal> {
        if !has_key(&record, &self.query.key) || self.broker.log.is_gone(&record) {
            return Ok(());
        }
        let state = RecordState::of(self.broker, &record)?;
        let is_in_named_topic = self.topic == Some(record.topic());
        if !is_in_named_topic && self.topic.is_some_and(|topic| topic != state.topic) {
            return Ok(());
        }
        // A retry or a dead letter shows that delivery to its group has failed.
        if let Some((group, consumption)) = state.failed_group.zip(state.state_after_failure)
            && self.rights.sees_group(group)
            && self.may_read(state.topic)
        {
            let mut failure = FailedDelivery::default();
            failure.group = group.to_owned();
            failure.original = original_message_key(state.topic, &record);
            failure.state = consumption;
            failure.stored_ms = record.store_timestamp();
            self.answer.failures.push(failure);
        }
        // A record has no stage once its message has been copied elsewhere, as when a timer fires. List such a record
        // only if the request names the topic in which it is stored.
        if let Some(stage) = state.stage.or(is_in_named_topic.then_some(Stage::Queued))
            && (self.query.begin_ms..self.query.end_ms).contains(&record.store_timestamp())
            && self
                .rights
                .allows(self.rights.on_message(AccessLevel::Read, &record))
        {
            self.push_location(&record, &state, stage);
        }
        Ok(())
    }

    fn push_location(&mut self, record: &MessageView, state: &RecordState<'_>, stage: Stage) {
        self.record_bytes += record.size();
        self.answer.is_cut |= self.remaining_capacity() == 0
            || self.record_bytes > MAX_RECORD_BYTES
            || self.group_state_count >= MAX_GROUP_STATES;
        if self.answer.is_cut {
            return;
        }
        let mut location = Location::default();
        location.stage = stage;
        location.due_ms = state.due_ms;
        if stage == Stage::Queued {
            location.topic = record.topic().to_owned();
            location.groups = group_states(self.broker, record, self.rights);
            self.group_state_count += location.groups.len();
        } else {
            location.topic = state.topic.to_owned();
            location.owner = state.failed_group.map(str::to_owned);
        }
        location.set_record(record.clone());
        self.answer.messages.push(location);
    }
}

/// Checks the key itself, because the index compares only hashes.
fn has_key(record: &MessageView, key: &str) -> bool {
    let keys = record.keys().into_iter().flat_map(|keys| keys.split(' '));
    keys.chain(record.unique_key())
        .any(|candidate| candidate == key)
}
