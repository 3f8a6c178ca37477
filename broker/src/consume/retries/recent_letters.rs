//! Deduplicates dead letters. A message can be dead-lettered twice when a consumer repeats a request or a pull, or when
//! a crash or failover loses the record that marked it as finished. A cache of each group's latest letters detects
//! that. It is rebuilt from the dead-letter topic, so nothing else has to be stored.
//!
//! A letter is created in one of two ways, and each way searches the cache by a different hash:
//!
//! - `store_letter_once`: the broker makes it from a stored message, which is recognised by its `fingerprint`.
//! - `find_letter_for_copy`: a consumer sends a copy of the message. The copy has another born time and host, and so
//!   another fingerprint. It is looked up by `id_hash`, and then compared in full.
//!
//! Once an operator has handled a letter, its message can become a dead letter again.

use std::collections::{HashMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;
use std::sync::atomic::Ordering;

use minimq_protocol::header::SendMessageRequest;
use minimq_protocol::message::MessageView;
use minimq_protocol::message::properties::{Properties, name as property};
use minimq_protocol::name;
use minimq_store::AppendResult;

use super::dead_letters::is_unhandled;
use super::{LETTER_QUEUE_ID, Retries};
use crate::base::{Mutex, Refusal, rank};
use crate::log::records::{
    append_result_of, is_below_low_watermark, local_log_offset, message_at, original_topic,
    parse_intact_record, read_bytes, scan,
};

const MAX_CACHED_LETTERS: usize = 1024;
/// The most bytes that are read to rebuild a group's cache after a start or a failover.
const MAX_REBUILD_BYTES: usize = 32 << 20;

/// The latest letters of each dead-letter topic. Entries are only hints, so a match is verified against the commit log.
#[derive(Default)]
pub(crate) struct RecentLetters(Mutex<HashMap<String, LetterCache>, { rank::RECENT_DEAD_LETTERS }>);

#[derive(Default)]
struct LetterCache {
    letters: VecDeque<Entry>,
    /// The queue offset up to which the cache is current.
    next_queue_offset: i64,
}

#[derive(PartialEq)]
struct Entry {
    fingerprint: u64,
    id_hash: u64,
    log_range: Range<i64>,
}

/// Properties that a broker or a consumer sets when a message has failed.
const SET_ON_FAILURE: [&str; 12] = [
    property::ORIGIN_MESSAGE_ID,
    property::DELAY,
    property::LAST_ERROR,
    property::REAL_TOPIC,
    property::REAL_QID,
    property::RECONSUME_TIME,
    property::MAX_RECONSUME_TIMES,
    property::CONSUME_START_TIME,
    property::MIN_OFFSET,
    property::MAX_OFFSET,
    property::TRAN_MSG,
    property::CLUSTER,
];

fn id_hash(properties: Properties<'_>) -> u64 {
    let mut hasher = DefaultHasher::new();
    properties.get(property::UNIQ_KEY).hash(&mut hasher);
    hasher.finish()
}

/// Whether a copy that a consumer has sent has the content of this letter. The copy's born time and born host are the
/// consumer's, so they are not compared.
fn is_copy_of(letter: &MessageView, copy: Properties<'_>, body: &[u8]) -> bool {
    let copy_properties: HashMap<_, _> = copy.iter().collect();
    let is_ignored_or_equal =
        |(name, value)| SET_ON_FAILURE.contains(&name) || copy_properties.get(name) == Some(&value);
    letter.body() == body
        && letter.unique_key().is_some()
        && letter.properties().iter().all(is_ignored_or_equal)
}

/// A hash that is equal for a message and all dead letters made from it. `properties` must be those of the dead letter.
fn fingerprint<B: AsRef<[u8]>>(message: &MessageView<B>, properties: Properties<'_>) -> u64 {
    let names = [
        property::ORIGIN_MESSAGE_ID,
        property::UNIQ_KEY,
        property::RETRY_TOPIC,
    ];
    let mut hasher = DefaultHasher::new();
    names.map(|name| properties.get(name)).hash(&mut hasher);
    // The properties alone are not unique, since a program that forwards a message may keep them.
    (
        message.born_timestamp(),
        message.born_host(),
        message.body_crc(),
    )
        .hash(&mut hasher);
    hasher.finish()
}

fn entry_of<B: AsRef<[u8]>>(letter: &MessageView<B>) -> Entry {
    let at = letter.physical_offset();
    Entry {
        fingerprint: fingerprint(letter, letter.properties()),
        id_hash: id_hash(letter.properties()),
        log_range: at..at + letter.size() as i64,
    }
}

impl LetterCache {
    fn push(&mut self, entry: Entry) {
        if self.letters.len() == MAX_CACHED_LETTERS {
            self.letters.pop_front();
        }
        self.letters.push_back(entry);
    }

    /// Adds the letters that did not pass through this cache, such as those stored before this broker started or by a
    /// former master.
    fn catch_up(&mut self, retries: &Retries, topic: &str) -> Result<(), Refusal> {
        let store = &retries.store;
        let end = store
            .log_store()
            .next_queue_offset(topic, LETTER_QUEUE_ID)
            .get();
        if end < self.next_queue_offset {
            *self = Self::default();
        }
        // Read the dispatcher's position before the queue's offsets. Each letter is then either among those offsets, or
        // in the log after that position.
        let dispatched = store.dispatcher().position().get();
        // Read only letters on the local disk, so that storing a new letter never waits for the remote archive.
        let local = store.reader().tiered_queue(topic, LETTER_QUEUE_ID).local();
        let unread = local.start.max(self.next_queue_offset)..local.end;
        let mut found = Vec::new();
        let mut bytes = 0;
        for offset in unread.clone().rev().take(MAX_CACHED_LETTERS) {
            let at = local_log_offset(&retries.store, topic, LETTER_QUEUE_ID, offset)?;
            if let Some(Ok(Some(letter))) = at.map(|at| message_at(&retries.store, at)) {
                found.push(entry_of(&letter));
                bytes += letter.size();
            }
            if bytes > MAX_REBUILD_BYTES {
                break;
            }
        }
        found.into_iter().rev().for_each(|entry| self.push(entry));
        let next = self.next_queue_offset.max(unread.end);
        // The newest letters are not in the consume queue yet. Find them in the commit log.
        if next < end {
            scan(store, dispatched..retries.log.end(), |record| {
                if record.topic() == topic && record.queue_offset() >= next {
                    self.push(entry_of(record));
                }
                Ok(())
            })?;
        }
        self.next_queue_offset = next.max(end);
        Ok(())
    }
}

impl Retries {
    /// Calls `append`, unless the group already has an unhandled letter of this message. `properties` are those of the
    /// new letter. Returns the letter's end offset in the commit log.
    pub(crate) fn store_letter_once(
        &self,
        group: &str,
        message: &MessageView,
        properties: Properties<'_>,
        append: impl FnOnce() -> Result<AppendResult, Refusal>,
    ) -> Result<i64, Refusal> {
        let topic = name::dlq_topic(group);
        let new_fingerprint = fingerprint(message, properties);
        let mut caches = self.recent_letters.0.lock();
        let recent = self.updated_cache(&mut caches, &topic)?;
        if let Some(cached) = recent
            .letters
            .iter()
            .rfind(|cached| cached.fingerprint == new_fingerprint)
            && let Some(letter) = self.read_letter(cached, &topic)?
            && self.awaits_handling(group, &letter)?
        {
            return Ok(cached.log_range.end);
        }
        let stored = append()?;
        let end = stored.end().get();
        recent.push(Entry {
            fingerprint: new_fingerprint,
            id_hash: id_hash(properties),
            log_range: stored.physical_offset.get()..end,
        });
        // Advance only if no other letter was stored in between. Otherwise `catch_up` must still read that other
        // letter.
        recent.next_queue_offset +=
            i64::from(stored.queue_offset.get() == recent.next_queue_offset);
        Ok(end)
    }

    /// Call this for a consumer's own copy of a message, if the copy is about to become a dead letter. A consumer sends
    /// such a copy to the retry topic when its send-back request seems to have failed, but that request may have
    /// succeeded.
    ///
    /// Returns the existing letter of that message, if there is one. Otherwise counts a new dead letter in the stats,
    /// and the caller stores it. May block on the disk.
    pub(crate) fn find_letter_for_copy(
        &self,
        group: &str,
        header: &SendMessageRequest<'_>,
        body: &[u8],
    ) -> Result<Option<AppendResult>, Refusal> {
        let topic = name::dlq_topic(group);
        let properties = Properties::new(header.properties.unwrap_or_default());
        let copy_id_hash = id_hash(properties);
        let mut caches = self.recent_letters.0.lock();
        let recent = self.updated_cache(&mut caches, &topic)?;
        if let Some(cached) = recent
            .letters
            .iter()
            .rfind(|cached| cached.id_hash == copy_id_hash)
            && let Some(letter) = self.read_letter(cached, &topic)?
            && is_copy_of(&letter, properties, body)
            && header.reconsume_times == Some(letter.reconsume_times())
            && self.awaits_handling(group, &letter)?
        {
            return Ok(Some(append_result_of(&letter)));
        }
        self.stats
            .became_dead_letter(original_topic(properties, header.topic), group);
        Ok(None)
    }

    fn updated_cache<'a>(
        &self,
        caches: &'a mut HashMap<String, LetterCache>,
        topic: &str,
    ) -> Result<&'a mut LetterCache, Refusal> {
        if !caches.contains_key(topic) {
            caches.retain(|topic, _| self.topics.contains(topic));
        }
        let recent = caches.entry(topic.to_owned()).or_default();
        recent.catch_up(self, topic)?;
        Ok(recent)
    }

    /// `None` if the log no longer has the letter.
    fn read_letter(&self, cached: &Entry, topic: &str) -> Result<Option<MessageView>, Refusal> {
        let bytes = read_bytes(&self.store, cached.log_range.clone())?;
        let record =
            bytes.and_then(|bytes| parse_intact_record(&self.store, cached.log_range.start, bytes));
        Ok(record.filter(|letter| {
            letter.topic() == topic
                && entry_of(letter) == *cached
                && !is_below_low_watermark(&self.store, letter)
        }))
    }

    /// Whether this letter is listed to operators as unhandled, now or as soon as it is dispatched.
    fn awaits_handling(&self, group: &str, letter: &MessageView) -> Result<bool, Refusal> {
        // A replayed message may fail again before its old letter is marked as handled. It then needs a new letter.
        if self.is_replaying.load(Ordering::SeqCst) {
            return Ok(false);
        }
        let at = letter.physical_offset();
        let offset = letter.queue_offset();
        // Hold the journal's lock, so that a concurrent change of the handled ranges is not seen half applied.
        let _writer = self.log.writer()?;
        // An undispatched letter cannot have been handled. A dispatched one must still be the letter at its queue
        // offset, and be unhandled.
        Ok(at >= self.store.dispatcher().position().get()
            || local_log_offset(&self.store, letter.topic(), LETTER_QUEUE_ID, offset)? == Some(at)
                && is_unhandled(self, group, offset)?)
    }
}
