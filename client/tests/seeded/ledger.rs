//! Records what the application sends and processes, and checks the client's guarantees against that.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::panic::Location;
use std::sync::Arc;
use std::time::{Duration, Instant};

use minimq_client::{Delivery, MessageQueue, Result, SendReceipt, StartFrom};
use parking_lot::Mutex;

use super::scenario::{Flaw, Kind, Scenario, Seat};

pub(super) const NUMBER: &str = "number";
/// A send that took this long may have made a second attempt, and so stored two copies.
const SLOW_SEND: Duration = Duration::from_millis(500);
/// So that one broken rule does not hide the others.
const MAX_SHOWN_PER_CHECK: usize = 5;

pub(super) fn number_of(message: &Delivery) -> usize {
    message.property(NUMBER).unwrap().parse().unwrap()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MemberId {
    pub(super) seat: Seat,
    /// How many members have joined before, in any seat.
    pub(super) serial: usize,
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "member-{}-{}", self.seat.0, self.serial)
    }
}

/// Who is to get each message once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Audience {
    Group,
    Broadcast(Seat),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    Processed,
    Failed,
    Panicked,
    Rejected,
    Cancelled,
}

/// One delivery of a message to the application.
struct Run {
    number: usize,
    member: MemberId,
    queue: MessageQueue,
    end: Option<End>,
}

#[derive(Default)]
struct State {
    /// All messages below this number were given to a producer.
    offered: usize,
    /// How long each successful send took.
    acknowledged: BTreeMap<usize, Duration>,
    /// The first message that each audience must get.
    first_owed: BTreeMap<Audience, usize>,
    runs: Vec<Run>,
    running_calls: BTreeMap<MemberId, usize>,
    stopped: BTreeSet<MemberId>,
    dead_letters: BTreeSet<usize>,
}

struct Event {
    at: Duration,
    text: String,
    /// For a violation, the check that has found it.
    check: Option<&'static Location<'static>>,
}

pub(super) struct Ledger {
    scenario: Arc<Scenario>,
    begun: Instant,
    state: Mutex<State>,
    /// Locked after `state`.
    timeline: Mutex<Vec<Event>>,
}

impl Ledger {
    pub(super) fn new(scenario: Arc<Scenario>) -> Self {
        Self {
            scenario,
            begun: Instant::now(),
            state: Mutex::default(),
            timeline: Mutex::default(),
        }
    }

    pub(super) fn note(&self, text: impl Into<String>) {
        let event = self.event(text.into());
        self.timeline.lock().push(event);
    }

    #[track_caller]
    pub(super) fn violation(&self, text: impl Into<String>) {
        let event = Event {
            check: Some(Location::caller()),
            ..self.event(text.into())
        };
        self.timeline.lock().push(event);
    }

    fn event(&self, text: String) -> Event {
        Event {
            at: self.begun.elapsed(),
            text,
            check: None,
        }
    }

    /// Records the result of a call that must succeed in an orderly scenario.
    pub(super) fn result(&self, member: MemberId, call: &str, result: Result<()>) {
        if let Err(error) = result {
            let text = format!("{member} cannot {call}: {error}");
            match self.scenario.settings.is_orderly {
                true => self.violation(text),
                false => self.note(text),
            }
        }
    }

    pub(super) fn offered(&self, number: usize) {
        self.state.lock().offered = number + 1;
    }

    pub(super) fn sent(&self, number: usize, took: Duration, result: Result<SendReceipt>) {
        match result {
            Ok(_) => {
                self.state.lock().acknowledged.insert(number, took);
                self.note(format!(
                    "#{number} is sent: {:?}",
                    self.scenario.jobs[number]
                ));
            }
            Err(error) if self.scenario.jobs[number].key.is_some() => {
                self.note(format!("the keyed send of #{number} fails: {error}"))
            }
            Err(error) => self.violation(format!("the free send of #{number} fails: {error}")),
        }
    }

    pub(super) fn started(&self, member: MemberId) {
        let mut state = self.state.lock();
        let first = match self.scenario.settings.start_from {
            StartFrom::Beginning => 0,
            _ => state.offered,
        };
        state
            .first_owed
            .entry(self.audience(member))
            .or_insert(first);
        self.note(format!("{member} has started"));
    }

    pub(super) fn stopped(&self, member: MemberId, call: &str) {
        let mut state = self.state.lock();
        state.stopped.insert(member);
        self.note(format!("{call} of {member} has returned"));
        if let Some(run) = state
            .runs
            .iter()
            .find(|run| run.member == member && run.end.is_none())
        {
            self.violation(format!(
                "{member} still handles #{} after {call}",
                run.number
            ));
        }
    }

    pub(super) fn begin(&self, member: MemberId, messages: &[Delivery]) -> Call<'_> {
        let mut state = self.state.lock();
        let calls = state.running_calls.entry(member).or_default();
        *calls += 1;
        if *calls > self.scenario.settings.concurrency {
            self.violation(format!(
                "{member} exceeds its concurrency with {calls} handlers"
            ));
        }
        let parts = messages
            .iter()
            .map(|message| self.begin_run(&mut state, member, message))
            .collect();
        Call {
            ledger: self,
            member,
            parts,
        }
    }

    fn begin_run(&self, state: &mut State, member: MemberId, message: &Delivery) -> Part {
        let settings = self.scenario.settings;
        let number = number_of(message);
        let attempts = message.attempts();
        let queue = message.queue().clone();
        self.note(format!(
            "{member} begins #{number} ({}/{}/{} at {}, {attempts} attempts)",
            queue.topic,
            queue.broker_name,
            queue.queue_id,
            message.queue_offset()
        ));
        if state.stopped.contains(&member) {
            self.violation(format!("{member} begins #{number} after its shutdown"));
        }
        let is_first = self
            .runs(state, self.audience(member), number)
            .next()
            .is_none();
        if settings.is_orderly && is_first && attempts > 0 {
            self.violation(format!("#{number} has lost {attempts} attempts unseen"));
        }
        let run = Run {
            number,
            member,
            queue,
            end: None,
        };
        if settings.kind.is_ordered() {
            self.check_order(state, &run);
        }
        state.runs.push(run);
        Part {
            run: state.runs.len() - 1,
            number,
            is_first,
            end: End::Cancelled,
        }
    }

    /// A new owner may repeat messages, but it never passes one, and never runs beside the old owner.
    fn check_order(&self, state: &State, new: &Run) {
        let jobs = &self.scenario.jobs;
        let number = new.number;
        let has_same_key =
            |other: usize| jobs[other].key.is_some() && jobs[other].key == jobs[number].key;
        let owns_queues = self.scenario.settings.kind == Kind::Ordered;
        for run in state.runs.iter().filter(|run| run.end.is_none()) {
            if has_same_key(run.number) || owns_queues && run.queue == new.queue {
                self.violation(format!(
                    "#{number} at {} overlaps #{} at {}",
                    new.member, run.number, run.member
                ));
            }
        }
        let is_settled = |earlier| {
            self.runs(state, Audience::Group, earlier)
                .any(|run| matches!(run.end, Some(End::Processed | End::Rejected)))
        };
        let mut before = state
            .owed(Audience::Group)
            .take_while(|&earlier| earlier < number);
        if let Some(passed) = before.find(|&earlier| has_same_key(earlier) && !is_settled(earlier))
        {
            self.violation(format!("#{number} overtakes #{passed} of its key"));
        }
    }

    pub(super) fn dead_letter(&self, number: usize) {
        let mut state = self.state.lock();
        state.dead_letters.insert(number);
        self.note(format!("#{number} is a dead letter"));
        let is_readable = self.scenario.jobs[number].flaw != Some(Flaw::Unreadable);
        if is_readable && self.runs(&state, Audience::Group, number).next().is_none() {
            self.violation(format!(
                "#{number} is a dead letter that the application never saw"
            ));
        }
    }

    /// Describes each acknowledged message that is neither processed nor a dead letter.
    pub(super) fn missing(&self) -> Vec<String> {
        let state = self.state.lock();
        let mut missing = Vec::new();
        for &audience in state.first_owed.keys() {
            let processed = self.times_processed(&state, audience);
            for number in state.owed(audience) {
                if processed[number] == 0 && !state.dead_letters.contains(&number) {
                    let ends =
                        Vec::from_iter(self.runs(&state, audience, number).map(|run| run.end));
                    let job = self.scenario.jobs[number];
                    missing.push(format!(
                        "{audience:?} misses #{number}: {job:?}, runs {ends:?}"
                    ));
                }
            }
        }
        missing
    }

    pub(super) fn check_no_doubles(&self) {
        let state = self.state.lock();
        for &audience in state.first_owed.keys() {
            let processed = self.times_processed(&state, audience);
            let is_double =
                |number: &usize| processed[*number] > 1 && state.acknowledged[number] < SLOW_SEND;
            let doubles = Vec::from_iter(state.owed(audience).filter(is_double));
            if !doubles.is_empty() {
                self.violation(format!(
                    "{audience:?} has processed {doubles:?} more than once"
                ));
            }
        }
    }

    /// The violations, and this many events before the first. `None` if there is no violation.
    pub(super) fn failure_report(&self, shown: usize) -> Option<String> {
        let timeline = self.timeline.lock();
        let first = timeline.iter().position(|event| event.check.is_some())?;
        let mut counts = BTreeMap::new();
        let violations = timeline.iter().filter(|event| {
            let count = counts.entry(event.check).or_insert(0);
            *count += 1;
            event.check.is_some() && *count <= MAX_SHOWN_PER_CHECK
        });
        let events = timeline[first.saturating_sub(shown)..first]
            .iter()
            .chain(violations);
        let lines = events.map(|event| {
            let mark = if event.check.is_some() { "WRONG: " } else { "" };
            format!("{:8.3} {mark}{}", event.at.as_secs_f64(), event.text)
        });
        Some(Vec::from_iter(lines).join("\n"))
    }

    fn audience(&self, member: MemberId) -> Audience {
        match self.scenario.settings.kind {
            Kind::Broadcast => Audience::Broadcast(member.seat),
            _ => Audience::Group,
        }
    }

    fn runs<'a>(
        &'a self,
        state: &'a State,
        audience: Audience,
        number: usize,
    ) -> impl Iterator<Item = &'a Run> {
        state
            .runs
            .iter()
            .filter(move |run| run.number == number && self.audience(run.member) == audience)
    }

    /// Indexed by the message's number.
    fn times_processed(&self, state: &State, audience: Audience) -> Vec<usize> {
        let mut times = vec![0; self.scenario.jobs.len()];
        for run in &state.runs {
            if run.end == Some(End::Processed) && self.audience(run.member) == audience {
                times[run.number] += 1;
            }
        }
        times
    }
}

impl State {
    /// The numbers that this audience must get, in rising order.
    fn owed(&self, audience: Audience) -> impl Iterator<Item = usize> {
        let first = self.first_owed.get(&audience).unwrap_or(&usize::MAX);
        self.acknowledged.range(first..).map(|(&number, _)| number)
    }
}

/// A running handler. Dropping it records the ends, so that a cancelled handler is recorded too.
pub(super) struct Call<'a> {
    ledger: &'a Ledger,
    member: MemberId,
    pub(super) parts: Vec<Part>,
}

pub(super) struct Part {
    /// Index in [`State::runs`].
    run: usize,
    pub(super) number: usize,
    /// Whether its audience sees it for the first time.
    pub(super) is_first: bool,
    pub(super) end: End,
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        let mut state = self.ledger.state.lock();
        *state.running_calls.entry(self.member).or_default() -= 1;
        for part in &self.parts {
            state.runs[part.run].end = Some(part.end);
            self.ledger.note(format!(
                "{} ends #{}: {:?}",
                self.member, part.number, part.end
            ));
        }
    }
}
