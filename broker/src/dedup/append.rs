//! Appends the messages from one socket read to the commit log, skipping duplicates. A match in the window is verified
//! against the stored record.
//!
//! A *send* is one request, with a single message or a batch. The sends are processed in *runs*, within which no send
//! duplicates another. For example, the sends A, B, A, C form the runs (A, B) and (A, C). The second A then finds the
//! first in the window, or is stored itself if the first has failed.
//!
//! One *step* looks up, appends and indexes a run under one lock, so two connections cannot both store the same
//! message. Nothing may wait under that lock, so a message whose hash is in the window goes through three stages:
//!
//! 1. `step` finds the match, appends nothing, and releases the lock.
//! 2. `verify_matches` reads the record. It marks the message as a duplicate, or rules the record out
//!    (`compared_below`).
//! 3. `step` runs again, and considers only the matches that were added meanwhile.
//!
//! A step is also retried after a wait for room in the log.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Range;

use minimq_protocol::code::response;
use minimq_protocol::refusal::RefusalKind;
use minimq_store::{AppendError, AppendMessage, AppendOutcome, Appended, RoomTicket};
use tokio::time::timeout;

use crate::base::{Refusal, may_block};
use crate::log::records::{ROOM_TIMEOUT, wait_for_room};

use super::first_copy::FirstCopy;
use super::identity::Identity;
use super::window::{Entry, Window};
use super::windows::Windows;
use super::{Dedup, Rule};

/// Maximum number of hash matches with which a message is compared. This bounds the work if a client crafts many
/// colliding messages.
pub(super) const MAX_COMPARED: usize = 16;

#[derive(Clone, Debug)]
pub(crate) enum Skip {
    /// The message's `AppendOutcome` is the position of the first copy.
    Duplicate(FirstCopy),
    /// The message's `AppendOutcome` is only a placeholder error.
    Refused(Refusal),
}

/// The messages that were not appended, by their index in the input.
pub(crate) type Skipped = BTreeMap<usize, Skip>;

/// An input message that is subject to deduplication.
struct Candidate<'m> {
    identity: Identity<'m>,
    hash: u64,
    rule: Rule,
    /// The index of the nearest earlier input message with the same hash.
    previous_with_same_hash: Option<usize>,
    /// The index of the nearest earlier input message with the same identity.
    duplicate_of: Option<usize>,
    /// Records below this log offset have already been ruled out as the first copy.
    compared_below: i64,
}

/// Why a step could not finish. The cause is resolved outside the lock.
enum Blocked {
    /// The window for a message is not loaded.
    WindowLoading,
    /// Hash matches that must be verified against the log, as (message index, log offset).
    HashMatches(Vec<(usize, i64)>),
    /// The commit log has no room yet.
    NoRoom(RoomTicket),
}

struct Appending<'a, 'm> {
    dedup: &'a Dedup,
    messages: &'a [AppendMessage<'m>],
    /// Parallel to `messages`. `None` for a message that is not deduplicated.
    candidates: Vec<Option<Candidate<'m>>>,
    /// The outcomes of the messages processed so far, in order.
    outcomes: &'a mut Vec<AppendOutcome>,
    skipped: Skipped,
}

impl Dedup {
    /// Appends the messages that are not duplicates, and pushes an outcome for every message. `rules` has the rule
    /// of each message's topic. A send whose window is not loaded is refused at once, so that it delays no other topic:
    /// see [`Dedup::wait_for_window`].
    pub(crate) async fn append(
        &self,
        messages: &[AppendMessage<'_>],
        rules: &[Option<Rule>],
        outcomes: &mut Vec<AppendOutcome>,
    ) -> Skipped {
        let mut appending = Appending {
            dedup: self,
            messages,
            candidates: self.candidates(messages, rules),
            outcomes,
            skipped: Skipped::new(),
        };
        while appending.outcomes.len() < messages.len() {
            match appending.step() {
                Ok(()) => {}
                Err(Blocked::HashMatches(matches)) => {
                    may_block(|| appending.verify_matches(matches))
                }
                Err(Blocked::WindowLoading) => appending.refuse_loading_topics(),
                Err(Blocked::NoRoom(ticket)) => {
                    if timeout(ROOM_TIMEOUT, wait_for_room(&self.store, ticket))
                        .await
                        .is_err()
                    {
                        let why = format!(
                            "the commit log has had no room for {ROOM_TIMEOUT:?}: its disk is too slow, so try again \
                             later"
                        );
                        appending.refuse(&Refusal::new(response::SYSTEM_BUSY, why), |_, _| true);
                    }
                }
            }
        }
        appending.skipped
    }

    /// Hashes each message, and links it to an earlier duplicate within `messages`, if there is one.
    fn candidates<'m>(
        &self,
        messages: &[AppendMessage<'m>],
        rules: &[Option<Rule>],
    ) -> Vec<Option<Candidate<'m>>> {
        let mut candidates: Vec<Option<Candidate<'m>>> = Vec::with_capacity(messages.len());
        let mut last_with_hash = HashMap::with_capacity(messages.len());
        for (message, rule) in messages.iter().zip(rules) {
            let candidate = rule.filter(|rule| rule.covers(message)).and_then(|rule| {
                let identity = Identity::from_message(message)?;
                let hash = identity.hash(&self.hasher);
                let previous_with_same_hash = last_with_hash.insert(hash, candidates.len());
                let candidate_at = |index: &usize| candidates[*index].as_ref();
                let earlier_with_same_hash =
                    std::iter::successors(previous_with_same_hash, |index| {
                        candidate_at(index)?.previous_with_same_hash
                    });
                let original = earlier_with_same_hash.take(MAX_COMPARED).find(|index| {
                    candidate_at(index).is_some_and(|earlier| earlier.identity == identity)
                });
                Some(Candidate {
                    identity,
                    hash,
                    rule,
                    previous_with_same_hash,
                    duplicate_of: original,
                    compared_below: 0,
                })
            });
            candidates.push(candidate);
        }
        candidates
    }

    /// Only a master may acknowledge a send. Every append checks that, but a duplicate is acknowledged without one.
    /// `check_journal` passes even on a full disk, which is right because a duplicate needs no space.
    pub(super) fn check_is_master(&self) -> Result<(), Refusal> {
        self.log.check_changes_allowed()?;
        let gate = self.store.log_store().gate();
        gate.check_journal()
            .map_err(|error| Refusal::from_append_error(&self.store, &error))
    }

    /// A topic's window, if it is loaded for `rule`, and covers the whole log that this broker had when it became
    /// master. Later messages are indexed as they are appended.
    pub(super) fn complete_window<'w>(
        &self,
        windows: &'w Windows,
        topic: &str,
        rule: Rule,
    ) -> Option<&'w Window> {
        let has_caught_up = windows.indexed_below >= self.slaves.end_at_start();
        windows
            .get(topic)
            .filter(|window| has_caught_up && window.is_loaded() && window.rule.includes(rule))
    }
}

/// Splits a range of message indexes into one range for each send.
fn send_ranges(
    messages: &[AppendMessage<'_>],
    range: Range<usize>,
) -> impl Iterator<Item = Range<usize>> {
    let mut end = range.start;
    messages[range]
        .chunk_by(|_, next| next.joins_previous)
        .map(move |send| {
            end += send.len();
            end - send.len()..end
        })
}

impl<'m> Appending<'_, 'm> {
    fn step(&mut self) -> Result<(), Blocked> {
        let run = self.next_run();
        let dedup = self.dedup;
        let mut windows = dedup.windows.lock();
        if let Err(refusal) = dedup.check_is_master() {
            self.refuse(&refusal, |_, _| true);
            // Fill in placeholder outcomes. The real reason is in `skipped`.
            self.outcomes
                .resize(self.messages.len(), Err(AppendError::BatchRefused));
            return Ok(());
        }
        self.look_up(&windows, run.clone())?;
        // `joins_previous` ties a batch together. It is recomputed because the batch's first message may have been
        // skipped.
        let mut new_messages = Vec::with_capacity(run.len());
        for send in send_ranges(self.messages, run.clone()) {
            let indexes = send.filter(|index| self.is_new(*index));
            new_messages.extend(
                indexes
                    .enumerate()
                    .map(|(place_in_send, index)| AppendMessage {
                        joins_previous: place_in_send > 0,
                        ..self.messages[index]
                    }),
            );
        }
        let mut stored = Vec::with_capacity(new_messages.len());
        // The caller wakes the dispatch and flush threads later.
        let appended = dedup
            .store
            .log_store()
            .append_untold(&new_messages, &mut stored);
        self.record_outcomes(&mut windows, run, stored);
        match appended {
            Appended::All => Ok(()),
            Appended::Waiting(ticket) => Err(Blocked::NoRoom(ticket)),
        }
    }

    fn remaining(&self) -> Range<usize> {
        self.outcomes.len()..self.messages.len()
    }

    /// The index of the earlier input message that this one duplicates, if that original is still unprocessed. A stored
    /// original is found through the window instead.
    fn pending_original(&self, index: usize) -> Option<usize> {
        let original = self.candidates[index].as_ref()?.duplicate_of;
        original.filter(|original| *original >= self.outcomes.len())
    }

    fn is_new(&self, index: usize) -> bool {
        !self.skipped.contains_key(&index) && self.pending_original(index).is_none()
    }

    /// The longest prefix of the remaining sends in which no send duplicates another. Duplicates within one batch
    /// succeed or fail together, so they do not end the run.
    fn next_run(&self) -> Range<usize> {
        let remaining = self.remaining();
        let first_repeat = send_ranges(self.messages, remaining.clone()).find(|send| {
            send.clone()
                .filter_map(|index| self.pending_original(index))
                .any(|original| original < send.start)
        });
        remaining.start..first_repeat.map_or(remaining.end, |send| send.start)
    }

    /// Succeeds only if no hash match is left to verify against the log.
    fn look_up(&self, windows: &Windows, run: Range<usize>) -> Result<(), Blocked> {
        let mut searches = Vec::with_capacity(run.len());
        for index in run.filter(|index| self.is_new(*index)) {
            if let Some(candidate) = &self.candidates[index] {
                let window =
                    self.dedup
                        .complete_window(windows, candidate.identity.topic, candidate.rule);
                searches.push((index, candidate, window.ok_or(Blocked::WindowLoading)?));
            }
        }
        // Only an optimisation: prefetch each hash chain's head and first two entries into the CPU cache. Separate
        // loops let the cache misses of different messages overlap.
        for (_, candidate, window) in &searches {
            std::hint::black_box(window.head(candidate.hash));
        }
        for depth in 0..2 {
            for (_, candidate, window) in &searches {
                window.prefetch_entry(candidate.hash, depth);
            }
        }
        let mut matches = Vec::new();
        for (index, candidate, window) in searches {
            let unverified = window
                .find(candidate.hash)
                .take_while(|log_offset| *log_offset >= candidate.compared_below);
            matches.extend(
                unverified
                    .take(MAX_COMPARED)
                    .map(|log_offset| (index, log_offset)),
            );
        }
        if matches.is_empty() {
            Ok(())
        } else {
            Err(Blocked::HashMatches(matches))
        }
    }

    fn verify_matches(&mut self, matches: Vec<(usize, i64)>) {
        for (index, log_offset) in matches {
            let candidate = self.candidates[index].as_mut();
            let Some(candidate) = candidate.filter(|_| !self.skipped.contains_key(&index)) else {
                continue;
            };
            candidate.compared_below = candidate.compared_below.max(log_offset + 1);
            match self.dedup.first_copy_at(
                candidate.identity,
                candidate.rule.window_ms(),
                log_offset,
            ) {
                Ok(first) => self
                    .skipped
                    .extend(first.map(|first| (index, Skip::Duplicate(first)))),
                // The match is a timer, and it is not known yet whether that timer was recalled. Refuse all remaining
                // sends to this topic, since each of their checks might fail just as slowly.
                Err(refusal) => {
                    let topic = candidate.identity.topic;
                    return self.refuse(&refusal, |_, other| {
                        other.is_some_and(|other| other.identity.topic == topic)
                    });
                }
            }
        }
    }

    /// Pushes the run's outcomes, and adds its stored messages to their windows. `stored` has the store's outcomes,
    /// which cover only the new messages.
    fn record_outcomes(
        &mut self,
        windows: &mut Windows,
        run: Range<usize>,
        stored: Vec<AppendOutcome>,
    ) {
        let mut stored = stored.into_iter();
        for send in send_ranges(self.messages, run) {
            // If this send has new messages but no outcomes are left, the store stopped before it for lack of room. The
            // next step retries it.
            if stored.len() == 0 && send.clone().any(|index| self.is_new(index)) {
                return;
            }
            for index in send.clone() {
                // A duplicate within one batch shares the result of its original.
                let original = self.candidates[index]
                    .as_ref()
                    .and_then(|candidate| candidate.duplicate_of);
                let original = original.filter(|original| send.contains(original));
                if let Some(first) = original.and_then(|original| self.as_first_copy(original)) {
                    self.skipped.insert(index, Skip::Duplicate(first));
                }
                let skip = self.skipped.get(&index);
                let outcome = match (skip, original) {
                    (Some(Skip::Duplicate(first)), _) => Ok(first.position),
                    (None, None) => stored.next().unwrap_or(Err(AppendError::Closed)),
                    // The message was refused, or its original in the batch has failed.
                    _ => Err(AppendError::BatchRefused),
                };
                if let (Ok(position), Some(candidate)) = (&outcome, &self.candidates[index]) {
                    let topic = candidate.identity.topic;
                    if skip.is_none() {
                        let log_offset = position.physical_offset.get();
                        windows.push_newest(
                            topic,
                            Entry::new(candidate.hash, log_offset, position.store_timestamp),
                        );
                        windows.indexed_below = position.end().get();
                    } else if let Some(window) = windows.get_mut(topic) {
                        window.duplicates += 1;
                    }
                }
                self.outcomes.push(outcome);
            }
        }
    }

    /// The stored copy of an already processed message. `None` if the message failed.
    fn as_first_copy(&self, index: usize) -> Option<FirstCopy> {
        let position = *self.outcomes[index].as_ref().ok()?;
        Some(match self.skipped.get(&index) {
            Some(Skip::Duplicate(first)) => first.clone(),
            _ => self.dedup.first_copy(&self.messages[index], position),
        })
    }

    /// Also refuses the later sends to such a topic that need no window, so that they keep their order.
    fn refuse_loading_topics(&mut self) {
        let dedup = self.dedup;
        let why =
            "The broker is reading the topic's recent messages, to recognise repeats: try again";
        let mut loading = HashSet::new();
        let windows = dedup.windows.lock();
        self.refuse(
            &Refusal::unavailable(RefusalKind::ReadingLog, why),
            |message, candidate| {
                let topic = candidate.map_or(message.topic, |candidate| candidate.identity.topic);
                if candidate.is_some_and(|candidate| {
                    dedup
                        .complete_window(&windows, topic, candidate.rule)
                        .is_none()
                }) {
                    loading.insert(topic);
                }
                loading.contains(topic)
            },
        );
        drop(windows);
        for topic in loading {
            dedup.request_window(topic);
        }
    }

    /// Refuses each remaining send as a whole if `is_affected` holds for any of its messages.
    fn refuse(
        &mut self,
        refusal: &Refusal,
        mut is_affected: impl FnMut(&AppendMessage<'m>, Option<&Candidate<'m>>) -> bool,
    ) {
        for send in send_ranges(self.messages, self.remaining()) {
            if send
                .clone()
                .any(|index| is_affected(&self.messages[index], self.candidates[index].as_ref()))
            {
                self.skipped
                    .extend(send.map(|index| (index, Skip::Refused(refusal.clone()))));
            }
        }
    }
}
