//! Stores a dead letter once. A message becomes one again when a consumer repeats a request or a pull, and when a crash or a failover
//! has lost the record that ended it. The letters themselves tell which messages are dead, so nothing else has to be stored.

use std::collections::{HashMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;

use minimq_protocol::message::MessageView;
use minimq_protocol::name;
use minimq_protocol::properties::{Properties, name as property};
use minimq_store::AppendResult;
use minimq_store::commit_log::scanner::LogScanner;

use crate::base::{Mutex, Refusal, rank};
use crate::log::records::{log_offset, message_at, read_bytes};

use super::Retries;
use super::dead_letters::is_open;

/// So many letters of a group are remembered.
const MOST_LETTERS: usize = 1024;
/// At most so many bytes of them are read, after a start or a failover.
const MOST_BYTES: usize = 32 << 20;

/// The last letters of each dead-letter topic. They are only hints: a letter counts if the log has it.
#[derive(Default)]
pub(crate) struct RecentLetters(Mutex<HashMap<String, Recent>, { rank::RECENT_LETTERS }>);

#[derive(Default)]
struct Recent {
    /// The fingerprint of each, and its place in the log.
    letters: VecDeque<(u64, Range<i64>)>,
    /// The queue offset after the last one that was looked at.
    next: i64,
}

/// The same for a message and all its letters, if `properties` are those of a letter.
fn fingerprint<B: AsRef<[u8]>>(message: &MessageView<B>, properties: Properties<'_>) -> u64 {
    let names = [
        property::ORIGIN_MESSAGE_ID,
        property::UNIQ_KEY,
        property::RETRY_TOPIC,
    ];
    let mut hasher = DefaultHasher::new();
    names.map(|name| properties.get(name)).hash(&mut hasher);
    // A program that forwards a message may keep its properties.
    (
        message.born_timestamp(),
        message.born_host(),
        message.body_crc(),
    )
        .hash(&mut hasher);
    hasher.finish()
}

fn entry<B: AsRef<[u8]>>(letter: &MessageView<B>) -> (u64, Range<i64>) {
    let at = letter.physical_offset();
    (
        fingerprint(letter, letter.properties()),
        at..at + letter.size() as i64,
    )
}

impl Recent {
    fn push(&mut self, entry: (u64, Range<i64>)) {
        if self.letters.len() == MOST_LETTERS {
            self.letters.pop_front();
        }
        self.letters.push_back(entry);
    }

    /// Reads the letters that were stored in another way, before the start, or by another master.
    fn catch_up(&mut self, retries: &Retries, topic: &str) -> Result<(), Refusal> {
        let store = &retries.store;
        let reader = retries.store.reader();
        let end = store.log_store().next_queue_offset(topic, 0).get();
        if end < self.next {
            *self = Self::default();
        }
        // In this order, each letter is in the queue or in the rest of the log.
        let dispatched = store.dispatcher().position().get();
        let shown =
            reader.min_offset(topic, 0).get().max(self.next)..reader.max_offset(topic, 0).get();
        let mut found = Vec::new();
        let mut bytes = 0;
        for offset in shown.clone().rev().take(MOST_LETTERS) {
            let at = log_offset(&retries.store, topic, 0, offset)?;
            if let Some(Ok(Some(letter))) = at.map(|at| message_at(&retries.store, at)) {
                found.push(entry(&letter));
                bytes += letter.size();
            }
            if bytes > MOST_BYTES {
                break;
            }
        }
        found.into_iter().rev().for_each(|entry| self.push(entry));
        let next = self.next.max(shown.end);
        if next < end {
            let log = store.log();
            let mut rest = LogScanner::over(log.clone(), dispatched.max(log.min_offset().get()));
            rest.each(retries.log.end(), |record| {
                if record.topic() == topic && record.queue_offset() >= next {
                    self.push(entry(record));
                }
                Ok(())
            })?;
        }
        self.next = next.max(end);
        Ok(())
    }
}

/// What [`Retries::store_letter_once`] has done.
pub(crate) struct StoredLetter {
    /// The end of the letter in the log.
    pub(crate) end: i64,
    pub(crate) is_new: bool,
}

impl Retries {
    /// Calls `append`, unless the group has a letter of this message that is not handled. `properties` are those of the new letter.
    pub(crate) fn store_letter_once(
        &self,
        group: &str,
        message: &MessageView,
        properties: Properties<'_>,
        append: impl FnOnce() -> Result<AppendResult, Refusal>,
    ) -> Result<StoredLetter, Refusal> {
        let topic = name::dlq_topic(group);
        let wanted = fingerprint(message, properties);
        let mut all = self.recent_letters.0.lock();
        if !all.contains_key(&topic) {
            all.retain(|topic, _| self.topics.contains(topic));
        }
        let recent = all.entry(topic.clone()).or_default();
        recent.catch_up(self, &topic)?;
        if let Some((_, place)) = recent.letters.iter().rfind(|(known, _)| *known == wanted)
            && let Some(letter) = self.record_in(place)?
            && letter.topic() == topic
            && entry(&letter) == (wanted, place.clone())
            // A letter that was sent again keeps its attempts, and may fail before it counts as handled.
            && message.reconsume_times() < letter.reconsume_times()
            && self.is_waiting(group, &letter)?
        {
            return Ok(StoredLetter {
                end: place.end,
                is_new: false,
            });
        }
        let stored = append()?;
        let end = stored.end().get();
        recent.push((wanted, stored.physical_offset.get()..end));
        recent.next += i64::from(stored.queue_offset.get() == recent.next);
        Ok(StoredLetter { end, is_new: true })
    }

    fn record_in(&self, place: &Range<i64>) -> Result<Option<MessageView>, Refusal> {
        let bytes = read_bytes(&self.store, place.clone())?;
        let record = bytes.and_then(|bytes| MessageView::parse(bytes).ok());
        Ok(record.filter(MessageView::body_crc_holds))
    }

    /// Whether operators see this letter in their list, now or as soon as it is dispatched.
    fn is_waiting(&self, group: &str, letter: &MessageView) -> Result<bool, Refusal> {
        let at = letter.physical_offset();
        let offset = letter.queue_offset();
        // No change of the handled ranges is half applied meanwhile.
        let _writer = self.log.writer()?;
        Ok(at >= self.store.dispatcher().position().get()
            || log_offset(&self.store, letter.topic(), 0, offset)? == Some(at)
                && is_open(self, group, offset)?)
    }
}
