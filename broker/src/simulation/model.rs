//! What clients have sent and were told, and what follows from that. Each message has a number, which is its body.

use std::collections::{BTreeMap, BTreeSet};

use minimq_protocol::message::MessageView;

use super::archive::ArchiveModel;
use super::floors::FloorModel;

/// The first is never deleted, has `dedup.window`, and is of type PRIORITY.
pub(super) const TOPICS: [&str; 2] = ["Kept", "Deleted"];

pub(super) const PULLING: &str = "Pulling";
pub(super) const RECEIVING: &str = "Receiving";
pub(super) const ORDERED: &str = "Ordered";
/// It has a deployed filter, and both pulls and receives.
pub(super) const FILTERED: &str = "Filtered";
/// It both pulls and receives, and is deleted and made again.
pub(super) const CHANGING: &str = "Changing";
pub(super) const GROUPS: [&str; 5] = [PULLING, RECEIVING, ORDERED, FILTERED, CHANGING];
/// How often each group tries a message again.
pub(super) const RETRIES: i32 = 2;

/// Whether the deployed filter keeps a message.
pub(super) fn passes_filter(number: usize) -> bool {
    !number.is_multiple_of(3)
}

pub(super) fn number_of<B: AsRef<[u8]>>(record: &MessageView<B>) -> Option<usize> {
    std::str::from_utf8(record.body())
        .ok()?
        .trim_end()
        .strip_prefix("message ")?
        .parse()
        .ok()
}

/// What a sender knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Outcome {
    #[default]
    Unknown,
    Acknowledged,
    Refused,
}

#[derive(Debug, Default)]
pub(super) struct Message {
    pub(super) topic: &'static str,
    pub(super) sent: Outcome,
    /// Of a transaction: what its producer has decided.
    pub(super) commits: Option<bool>,
    pub(super) priority: Option<i32>,
    pub(super) recall: Option<Outcome>,
    /// For how long it waits after it was first stored, by its level.
    pub(super) delay_ms: i64,
    /// It must not be in its topic before this time.
    pub(super) due_ms: i64,
    /// How often its topic had been deleted when it was first stored.
    pub(super) stored_in: Option<usize>,
    /// Its log offset in its topic.
    pub(super) arrived_at: Option<i64>,
    /// The groups that have handled it, or have it as a dead letter.
    pub(super) finished_by: BTreeSet<&'static str>,
    /// The groups that got it, each with the log offset of the record. While no master takes messages, they are ahead of the audit.
    pub(super) delivered_from: BTreeSet<(&'static str, i64)>,
    /// The log offset of its last dead letter in each group.
    pub(super) dead_at: BTreeMap<&'static str, i64>,
    /// The log offset of its last copy in the retry topic of a group.
    pub(super) retried_at: BTreeMap<&'static str, i64>,
}

/// What a producer sends in each attempt.
#[derive(Clone)]
pub(super) struct SendRequest {
    pub(super) number: usize,
    pub(super) topic: &'static str,
    pub(super) is_half: bool,
    pub(super) properties: String,
    pub(super) body: String,
}

/// The half message, or the copy of one, about which a broker asks.
pub(super) struct Question {
    pub(super) number: usize,
    pub(super) log_offset: i64,
    pub(super) queue_offset: i64,
}

#[derive(Default)]
pub(super) struct Model {
    pub(super) ticks: u32,
    pub(super) history: Vec<String>,
    pub(super) archive: ArchiveModel,
    pub(super) is_set_up: bool,
    pub(super) is_filter_server_away: bool,
    pub(super) messages: Vec<Message>,
    /// Timers that may be recalled, with their handles.
    pub(super) timers: Vec<(usize, String)>,
    pub(super) questions: Vec<Question>,
    /// The sends to the topic with `dedup.window` that a broker has stored, each with the lowest log offset that it was given.
    pub(super) repeatable: Vec<(SendRequest, i64)>,
    /// How often each topic was deleted in the confirmed log.
    pub(super) deletions: BTreeMap<&'static str, usize>,
    pub(super) floors: FloorModel,
    /// How often an operator has tried to delete a topic.
    pub(super) deletions_begun: usize,
    /// Some member has deleted its log below this offset.
    pub(super) expired_below: i64,
    /// The groups for which an operator has tried to replay a dead letter.
    pub(super) replayed: BTreeSet<&'static str>,
    /// The log offsets of the messages whose acknowledgement was confirmed to a group.
    pub(super) acknowledged: BTreeSet<(&'static str, i64)>,
    /// The log offset of the last message that the ordered group got, by topic, queue and message group.
    pub(super) last_in_order: BTreeMap<(String, i32, String), i64>,
    /// The highest setting of a group that was confirmed, and that was tried.
    pub(super) setting_confirmed: i64,
    pub(super) setting_tried: i64,
    /// The same for the quota of an account.
    pub(super) quota_confirmed: i64,
    pub(super) quota_tried: i64,
    /// Who relies on the lock, and until which tick.
    pub(super) lock_holder: Option<(&'static str, u32)>,
    /// The tick at which each client has last unlocked.
    pub(super) unlocked: BTreeMap<&'static str, u32>,
}

impl Model {
    pub(super) fn note(&mut self, event: String) {
        let line = format!("tick {}: {event}", self.ticks);
        tracing::info!("{line}");
        self.history.push(line);
    }

    pub(super) fn expire_below(&mut self, offset: i64) {
        self.expired_below = self.expired_below.max(offset);
        self.archive.check(offset);
    }

    pub(super) fn deletions_of(&self, topic: &str) -> usize {
        self.deletions.get(topic).copied().unwrap_or(0)
    }

    /// A consumer has got a message.
    pub(super) fn delivered(&mut self, group: &'static str, record: &MessageView) -> usize {
        let number = number_of(record).unwrap();
        self.messages[number]
            .delivered_from
            .insert((group, record.physical_offset()));
        self.note(format!(
            "{group} gets message {number} from {}",
            record.physical_offset()
        ));
        assert!(
            group != FILTERED || passes_filter(number),
            "message {number} was not filtered"
        );
        number
    }

    /// The first thing that has to happen and has not.
    pub(super) fn missing(&self) -> Option<String> {
        let mut messages = self.messages.iter().enumerate();
        messages
            .find_map(|(number, message)| {
                Some(format!(
                    "message {number} {}: {message:?}",
                    self.lack_of(number, message)?
                ))
            })
            .or_else(|| self.floors.missing())
    }

    fn lack_of(&self, number: usize, message: &Message) -> Option<String> {
        let Some(stored_in) = message.stored_in else {
            return (message.sent == Outcome::Acknowledged)
                .then(|| "was acknowledged, and is not in the log".to_owned());
        };
        if stored_in < self.deletions_of(message.topic) {
            return None;
        }
        let Some(arrived_at) = message.arrived_at else {
            let may_be_recalled = message
                .recall
                .is_some_and(|recall| recall != Outcome::Refused);
            return (message.commits != Some(false) && !may_be_recalled)
                .then(|| "never reaches its topic".to_owned());
        };
        let lacks = |group: &&str| {
            let has_expired = match message.retried_at.get(group) {
                Some(retried_at) => *retried_at < self.expired_below,
                None => !self.archive.is_used && arrived_at < self.expired_below,
            };
            let is_purged = !message.retried_at.contains_key(group)
                && arrived_at < self.floors.below(message.topic);
            !message.finished_by.contains(group)
                && !is_purged
                && !has_expired
                && (*group != FILTERED || passes_filter(number))
        };
        GROUPS
            .into_iter()
            .find(lacks)
            .map(|group| format!("never reaches group {group}"))
    }
}
