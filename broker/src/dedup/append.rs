//! Appends the messages of one read without their repeats.
//!
//! Looking up, appending and noting happen under one lock, so two connections cannot both store a message. Nothing waits under that
//! lock: if a record has to be read, or the log has no room, the lock is released and the step is tried again.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

use minimq_protocol::code::response;
use minimq_protocol::refusal::RefusalKind;
use minimq_store::{AppendError, AppendMessage, AppendOutcome, Appended, RoomTicket};
use tokio::time::timeout;

use crate::base::{Refusal, may_block};
use crate::log::records::{ROOM_TIMEOUT, wait_for_room};

use super::Dedup;
use super::first_copy::FirstCopy;
use super::identity::Identity;
use super::window::{Entry, Window};
use super::windows::Windows;

/// The most messages with one hash that a send is compared with. A client can make many bodies with one checksum.
pub(super) const MOST_COMPARED: usize = 16;

/// Why a message was not appended.
#[derive(Clone, Debug)]
pub(crate) enum Skip {
    /// Its outcome is the place of the first copy.
    Repeat(FirstCopy),
    /// Its outcome is an error that says nothing.
    Refused(Refusal),
}

/// The messages of a read that were not appended, by their index.
pub(crate) type Skipped = BTreeMap<usize, Skip>;

/// A message that may be a repeat.
struct Candidate<'m> {
    identity: Identity<'m>,
    hash: u64,
    window_ms: i64,
    /// The index of the last message before it with its hash.
    same_hash: Option<usize>,
    /// The index of the last message before it with its identity.
    twin: Option<usize>,
    /// No record below this log offset is its first copy.
    compared_below: i64,
}

/// What has to happen before the next step.
enum Obstacle {
    /// The window for the message with this index is not complete.
    Incomplete(usize),
    /// Messages, by index, have the hashes of the records at these log offsets.
    Matches(Vec<(usize, i64)>),
    NoRoom(RoomTicket),
}

/// The messages of one read on their way into the log.
struct Appending<'a, 'm> {
    dedup: &'a Dedup,
    messages: &'a [AppendMessage<'m>],
    /// One for each message.
    candidates: Vec<Option<Candidate<'m>>>,
    /// One for each message that is done.
    outcomes: &'a mut Vec<AppendOutcome>,
    skipped: Skipped,
}

impl Dedup {
    /// Gives each message an outcome. `windows_ms` has the window of each message's topic. A send whose window is loading is
    /// refused at once, so that it holds up no other: see [`Dedup::wait_for_window`].
    pub(crate) async fn append(
        &self,
        messages: &[AppendMessage<'_>],
        windows_ms: &[Option<i64>],
        outcomes: &mut Vec<AppendOutcome>,
    ) -> Skipped {
        let mut appending = Appending {
            dedup: self,
            messages,
            candidates: self.candidates(messages, windows_ms),
            outcomes,
            skipped: Skipped::new(),
        };
        while appending.outcomes.len() < messages.len() {
            match appending.step() {
                Ok(()) => {}
                Err(Obstacle::Matches(matches)) => may_block(|| appending.compare(matches)),
                Err(Obstacle::Incomplete(index)) => {
                    if appending.ignore_removed_window(index) {
                        continue;
                    }
                    self.rebuild.wanted.notify_one();
                    appending.refuse_incomplete();
                }
                Err(Obstacle::NoRoom(ticket)) => {
                    if timeout(ROOM_TIMEOUT, wait_for_room(&self.store, ticket))
                        .await
                        .is_err()
                    {
                        let why = format!(
                            "the commit log has had no room for {ROOM_TIMEOUT:?}: its disk is too slow, so try again later"
                        );
                        appending.refuse(&Refusal::new(response::SYSTEM_BUSY, why), |_| true);
                    }
                }
            }
        }
        appending.skipped
    }

    fn candidates<'m>(
        &self,
        messages: &[AppendMessage<'m>],
        windows_ms: &[Option<i64>],
    ) -> Vec<Option<Candidate<'m>>> {
        let mut candidates: Vec<Option<Candidate<'m>>> = Vec::with_capacity(messages.len());
        let mut last_with_hash = HashMap::with_capacity(messages.len());
        for (message, window_ms) in messages.iter().zip(windows_ms) {
            let candidate = window_ms.and_then(|window_ms| {
                let identity = Identity::of(message)?;
                let hash = identity.hash(&self.hasher);
                let same_hash = last_with_hash.insert(hash, candidates.len());
                let earlier = |index: &usize| candidates[*index].as_ref();
                let twin = std::iter::successors(same_hash, |index| earlier(index)?.same_hash)
                    .take(MOST_COMPARED)
                    .find(|index| {
                        earlier(index).is_some_and(|earlier| earlier.identity == identity)
                    });
                Some(Candidate {
                    identity,
                    hash,
                    window_ms,
                    same_hash,
                    twin,
                    compared_below: 0,
                })
            });
            candidates.push(candidate);
        }
        candidates
    }

    /// A broker that may have been replaced must not vouch for its log. A full disk is no reason to refuse a repeat.
    pub(super) fn check_leads(&self) -> Result<(), Refusal> {
        self.log.refuse_changes()?;
        let gate = self.store.log_store().gate();
        gate.check_journal()
            .map_err(|error| Refusal::from_append_error(&self.store, &error))
    }

    /// A topic's window, if it has all messages that this master found in its log.
    pub(super) fn complete<'w>(&self, windows: &'w Windows, topic: &str) -> Option<&'w Window> {
        let has_caught_up = windows.noted_below >= self.slaves.end_at_start();
        windows
            .get(topic)
            .filter(|window| has_caught_up && window.is_loaded())
    }
}

/// The indexes of the messages of each send in a range: of one message, or of a batch.
fn sends(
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

impl Appending<'_, '_> {
    fn step(&mut self) -> Result<(), Obstacle> {
        let run = self.next_run();
        let dedup = self.dedup;
        let mut windows = dedup.windows.lock();
        if let Err(refusal) = dedup.check_leads() {
            self.refuse(&refusal, |_| true);
            self.outcomes
                .resize(self.messages.len(), Err(AppendError::BatchRefused));
            return Ok(());
        }
        self.look_up(&windows, run.clone())?;
        let mut new = Vec::with_capacity(run.len());
        for send in sends(self.messages, run.clone()) {
            let indexes = send.filter(|index| self.is_new(*index));
            new.extend(indexes.enumerate().map(|(number, index)| AppendMessage {
                joins_previous: number > 0,
                ..self.messages[index]
            }));
        }
        let mut stored = Vec::with_capacity(new.len());
        let appended = dedup.store.log_store().append_untold(&new, &mut stored);
        self.note(&mut windows, run, stored);
        match appended {
            Appended::All => Ok(()),
            Appended::Waiting(ticket) => Err(Obstacle::NoRoom(ticket)),
        }
    }

    fn rest(&self) -> Range<usize> {
        self.outcomes.len()..self.messages.len()
    }

    /// The twin of a message, unless that has its outcome, and so is in the window if it was stored.
    fn pending_twin(&self, index: usize) -> Option<usize> {
        let twin = self.candidates[index].as_ref()?.twin;
        twin.filter(|twin| *twin >= self.outcomes.len())
    }

    fn is_new(&self, index: usize) -> bool {
        !self.skipped.contains_key(&index) && self.pending_twin(index).is_none()
    }

    /// The next sends of which none repeats another. Whether a later one is a repeat depends on the fate of the earlier one. Twins
    /// in one batch share their fate.
    fn next_run(&self) -> Range<usize> {
        let rest = self.rest();
        let repeating = sends(self.messages, rest.clone()).find(|send| {
            send.clone()
                .filter_map(|index| self.pending_twin(index))
                .any(|twin| twin < send.start)
        });
        rest.start..repeating.map_or(rest.end, |send| send.start)
    }

    /// Succeeds if nothing in the windows remains to be compared.
    fn look_up(&self, windows: &Windows, run: Range<usize>) -> Result<(), Obstacle> {
        let mut searches = Vec::with_capacity(run.len());
        for index in run.filter(|index| self.is_new(*index)) {
            if let Some(candidate) = &self.candidates[index] {
                let window = self.dedup.complete(windows, candidate.identity.topic);
                searches.push((index, candidate, window.ok_or(Obstacle::Incomplete(index))?));
            }
        }
        // In loops of their own, the cache misses of the searches overlap.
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
            let unread = window
                .find(candidate.hash)
                .take_while(|at| *at >= candidate.compared_below);
            matches.extend(unread.take(MOST_COMPARED).map(|at| (index, at)));
        }
        if matches.is_empty() {
            Ok(())
        } else {
            Err(Obstacle::Matches(matches))
        }
    }

    fn compare(&mut self, matches: Vec<(usize, i64)>) {
        for (index, at) in matches {
            let candidate = self.candidates[index].as_mut();
            let Some(candidate) = candidate.filter(|_| !self.skipped.contains_key(&index)) else {
                continue;
            };
            candidate.compared_below = candidate.compared_below.max(at + 1);
            match self
                .dedup
                .compare(candidate.identity, candidate.window_ms, at)
            {
                Ok(first) => self
                    .skipped
                    .extend(first.map(|first| (index, Skip::Repeat(first)))),
                // Each of the topic's others could take as long to fail.
                Err(refusal) => {
                    let topic = candidate.identity.topic;
                    return self.refuse(&refusal, |other| {
                        other.is_some_and(|other| other.identity.topic == topic)
                    });
                }
            }
        }
    }

    /// Gives outcomes to the sends that the store has dealt with, and entries to the messages that it has taken.
    fn note(&mut self, windows: &mut Windows, run: Range<usize>, stored: Vec<AppendOutcome>) {
        let mut stored = stored.into_iter();
        for send in sends(self.messages, run) {
            if stored.len() == 0 && send.clone().any(|index| self.is_new(index)) {
                return;
            }
            for index in send.clone() {
                let twin = self.candidates[index]
                    .as_ref()
                    .and_then(|candidate| candidate.twin);
                let twin = twin.filter(|twin| send.contains(twin));
                if let Some(first) = twin.and_then(|twin| self.as_first_copy(twin)) {
                    self.skipped.insert(index, Skip::Repeat(first));
                }
                let skip = self.skipped.get(&index);
                let outcome = match (skip, twin) {
                    (Some(Skip::Repeat(first)), _) => Ok(first.place),
                    (None, None) => stored.next().unwrap_or(Err(AppendError::Closed)),
                    _ => Err(AppendError::BatchRefused),
                };
                if let (Ok(place), Some(candidate)) = (&outcome, &self.candidates[index]) {
                    let topic = candidate.identity.topic;
                    if skip.is_none() {
                        let at = place.physical_offset.get();
                        windows.push_newest(
                            topic,
                            Entry::new(candidate.hash, at, place.store_timestamp),
                        );
                        windows.noted_below = place.end().get();
                    } else if let Some(window) = windows.get_mut(topic) {
                        window.repeats += 1;
                    }
                }
                self.outcomes.push(outcome);
            }
        }
    }

    /// Where a message with an outcome is stored, if it is.
    fn as_first_copy(&self, index: usize) -> Option<FirstCopy> {
        let place = *self.outcomes[index].as_ref().ok()?;
        Some(match self.skipped.get(&index) {
            Some(Skip::Repeat(first)) => first.clone(),
            _ => self.dedup.first_copy(&self.messages[index], place),
        })
    }

    /// Returns whether the topic of a message has lost its attribute since the send was planned.
    fn ignore_removed_window(&mut self, index: usize) -> bool {
        let Some(topic) = self.candidates[index]
            .as_ref()
            .map(|candidate| candidate.identity.topic)
        else {
            return false;
        };
        let is_removed = self.dedup.window_ms_of(topic).is_none();
        if is_removed {
            for candidate in &mut self.candidates {
                candidate.take_if(|candidate| candidate.identity.topic == topic);
            }
        }
        is_removed
    }

    fn refuse_incomplete(&mut self) {
        let dedup = self.dedup;
        let why = "The broker is reading the topic's recent messages, to recognise repeats (dedup.window): try again";
        let windows = dedup.windows.lock();
        self.refuse(
            &Refusal::unavailable(RefusalKind::ReadingLog, why),
            |candidate| {
                candidate.is_some_and(|candidate| {
                    dedup.complete(&windows, candidate.identity.topic).is_none()
                })
            },
        );
    }

    /// Refuses each remaining send as a whole, if any of its messages is concerned.
    fn refuse(&mut self, refusal: &Refusal, is_concerned: impl Fn(Option<&Candidate<'_>>) -> bool) {
        for send in sends(self.messages, self.rest()) {
            if send
                .clone()
                .any(|index| is_concerned(self.candidates[index].as_ref()))
            {
                self.skipped
                    .extend(send.map(|index| (index, Skip::Refused(refusal.clone()))));
            }
        }
    }
}
