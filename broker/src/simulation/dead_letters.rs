//! Checks that each dead letter is kept, once and unchanged, until it is replayed.

use std::collections::BTreeMap;

use minimq_journal::{FirstStored, LETTER_QUEUE_ID, moved_from};
use minimq_protocol::message::properties::name as property;
use minimq_protocol::message::{MessageView, RecordRef};
use minimq_protocol::name;

use super::model::{GROUPS, Model, number_of};
use crate::log::records::message_in_queue;
use crate::services::Broker;
use crate::state::Change;

/// What an operator sees of a dead letter.
#[derive(Debug, PartialEq)]
struct Letter {
    topic: String,
    number: usize,
    first_stored: FirstStored,
    attempts: i32,
    id_origin_and_reason: [Option<String>; 3],
}

impl Letter {
    fn of<B: AsRef<[u8]>>(record: &MessageView<B>) -> Option<Self> {
        let names = [
            property::UNIQ_KEY,
            property::RETRY_TOPIC,
            property::LAST_ERROR,
        ];
        Some(Self {
            topic: record.topic().to_owned(),
            number: number_of(record)?,
            first_stored: FirstStored::of(record),
            attempts: record.reconsume_times(),
            id_origin_and_reason: names.map(|key| record.properties().get(key).map(str::to_owned)),
        })
    }

    fn key(&self) -> i64 {
        self.first_stored.offset_id.physical_offset
    }
}

/// The confirmed letters, by the log offset at which they were first stored.
#[derive(Default)]
pub(super) struct LetterAudit(BTreeMap<i64, Letter>);

impl LetterAudit {
    pub(super) fn process_record(&mut self, record: &RecordRef<'_>, changes: &[Change]) {
        for change in changes {
            if let Change::TopicDeleted(_, topic) = change {
                self.0.retain(|_, letter| letter.topic != *topic);
            }
        }
        if !record.topic().starts_with(name::DLQ_PREFIX) {
            return;
        }
        let Some(letter) = Letter::of(record) else {
            return;
        };
        if moved_from(record).is_some() {
            assert_eq!(self.0.get(&letter.key()), Some(&letter), "a moved letter");
        } else {
            self.0.insert(letter.key(), letter);
        }
    }

    /// Describes the first letter that `master` must list and does not, if any. Panics if it lists a letter twice.
    pub(super) fn unmet_expectation(&self, master: &Broker, model: &Model) -> Option<String> {
        GROUPS.into_iter().find_map(|group| {
            let topic = name::dlq_topic(group);
            let Ok(unhandled) = master.retries.unhandled_letters(group) else {
                return Some(format!("the dead letters of {group} cannot be listed"));
            };
            let mut listed = BTreeMap::new();
            for offset in unhandled.into_iter().flatten() {
                let record = message_in_queue(&master.store, &topic, LETTER_QUEUE_ID, offset);
                if let Some(letter) = record.ok().flatten().as_ref().and_then(Letter::of) {
                    let other = listed.insert(letter.key(), letter);
                    assert_eq!(other, None, "a dead letter is listed twice");
                }
            }
            let lost = self.0.values().find(|letter| {
                letter.topic == topic
                    && model.must_keep_dead_letter(group, letter.number)
                    && listed.get(&letter.key()) != Some(*letter)
            })?;
            Some(format!("a dead letter is gone: {lost:?}"))
        })
    }
}
