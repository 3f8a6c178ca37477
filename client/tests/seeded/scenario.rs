//! What a seed chooses: the consumer and its settings, the messages, and what happens while they are consumed.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use minimq_client::StartFrom;
use minimq_testkit::Random;

use super::cluster::Server;

/// How many members the group can have at a time, not counting those that are leaving.
const SEATS: usize = 3;
const KEYS: usize = 5;
const SHORT_DRAIN: Duration = ms(300);
/// Longer than the short drain.
const MEDIUM_JOB: Duration = ms(700);
/// Longer than the client's default time limits.
pub(super) const LONG_JOB: Duration = ms(3500);
const MAX_LONG_JOBS: usize = 2;
/// Longer than all jobs together.
const LONG_DRAIN: Duration = ms(20_000);
/// A producer probes a hung broker every 3 s. Until the next probe, it would see no way around the other broker.
const UNTIL_NEXT_PROBE: Duration = ms(3500);

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Concurrent,
    Batched,
    Ordered,
    ReceivingConcurrent,
    ReceivingOrdered,
    AutoCommit,
    ManualCommit,
    Stream,
    Receiver,
    Broadcast,
}

impl Kind {
    const ALL: [Self; 10] = [
        Self::Concurrent,
        Self::Batched,
        Self::Ordered,
        Self::ReceivingConcurrent,
        Self::ReceivingOrdered,
        Self::AutoCommit,
        Self::ManualCommit,
        Self::Stream,
        Self::Receiver,
        Self::Broadcast,
    ];

    pub(super) fn is_ordered(self) -> bool {
        matches!(self, Self::Ordered | Self::ReceivingOrdered)
    }

    /// Whether the application runs loops of its own, instead of a handler.
    pub(super) fn has_workers(self) -> bool {
        matches!(
            self,
            Self::AutoCommit | Self::ManualCommit | Self::Stream | Self::Receiver
        )
    }

    pub(super) fn has_dead_letters(self) -> bool {
        !matches!(
            self,
            Self::AutoCommit | Self::ManualCommit | Self::Stream | Self::Broadcast
        )
    }
}

/// A message, and what the application does with it. Its number is its index in [`Scenario::jobs`].
#[derive(Debug, Clone, Copy)]
pub(super) struct Job {
    /// Without a key, the producer is free to choose the broker.
    pub(super) key: Option<usize>,
    /// How long the first run takes. Later runs take no time, so they overtake a first run that should have ended.
    pub(super) time: Duration,
    pub(super) flaw: Option<Flaw>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Flaw {
    FailsOnce,
    PanicsOnce,
    Rejected,
    FailsAlways,
    /// The body unpacks to more than the members' `max_plain_body`.
    Unreadable,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Exit {
    Stop,
    Shutdown,
    /// The client is shut down while the consumer stops.
    TwoAtOnce,
    /// The future of a first stop is dropped.
    CancelledStop,
    Drop,
    /// The workers are cancelled in the middle of their jobs, as by `select!` with a signal. Then it stops.
    Interrupt,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Command {
    Suspend,
    Resume,
    /// Cancels the workers in the middle of their jobs, and starts new ones.
    ReplaceWorkers,
    Leave(Exit),
}

/// A position in the group, which one member after another holds. Broadcast members of one seat have the same instance
/// name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Seat(pub(super) usize);

#[derive(Debug, Clone)]
pub(super) enum Step {
    Pause(Duration),
    Send(Range<usize>),
    AwaitSends,
    Join(Seat),
    AwaitStart(Seat),
    Tell(Seat, Command),
    Hang(Server),
    Thaw(Server),
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Settings {
    pub(super) kind: Kind,
    /// No server hangs and no job is cut short, so nothing may be processed twice.
    pub(super) is_orderly: bool,
    /// Handlers or workers of each member.
    pub(super) concurrency: usize,
    pub(super) drain: Duration,
    pub(super) commit_every: Duration,
    pub(super) start_from: StartFrom,
    pub(super) awaits_ready: bool,
}

pub(super) struct Scenario {
    pub(super) settings: Settings,
    pub(super) jobs: Vec<Job>,
    pub(super) steps: Vec<Step>,
}

impl Scenario {
    pub(super) fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        // In turn, so that a few seeds cover all kinds.
        let kind = Kind::ALL[seed as usize % Kind::ALL.len()];
        let is_orderly = random.below(5) < 2;
        let has_short_drain = !is_orderly && random.below(3) > 0;
        let settings = Settings {
            kind,
            is_orderly,
            concurrency: *random.one_of(if kind.has_workers() {
                &[1, 2, 3]
            } else {
                &[1, 2, 8]
            }),
            drain: if has_short_drain {
                SHORT_DRAIN
            } else {
                LONG_DRAIN
            },
            commit_every: ms(*random.one_of(&[200, 1000, 5000])),
            start_from: *random.one_of(&[StartFrom::Beginning, StartFrom::End]),
            awaits_ready: random.below(3) == 0,
        };
        let mut author = Author {
            random,
            settings,
            jobs: Vec::new(),
            steps: Vec::new(),
            seats: [Presence::Absent; SEATS],
            hung: None,
            last_hung_broker: None,
        };
        author.open();
        for _ in 0..5 + author.random.below(5) {
            author.change();
        }
        author.close();
        Self {
            settings,
            jobs: author.jobs,
            steps: author.steps,
        }
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}\n{:?}", self.settings, self.steps)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Presence {
    Absent,
    Consuming,
    Suspended,
}

/// Writes steps that are possible after those before them.
struct Author {
    random: Random,
    settings: Settings,
    jobs: Vec<Job>,
    steps: Vec<Step>,
    seats: [Presence; SEATS],
    hung: Option<Server>,
    last_hung_broker: Option<Server>,
}

impl Author {
    /// The seats that are held at the beginning and at the end. Each broadcast seat has offsets of its own.
    fn required_seats(&self) -> impl Iterator<Item = Seat> + use<> {
        let is_broadcast = self.settings.kind == Kind::Broadcast;
        (0..if is_broadcast { SEATS } else { 1 }).map(Seat)
    }

    fn open(&mut self) {
        self.send();
        self.steps.push(Step::AwaitSends);
        for seat in self.required_seats() {
            self.join(seat);
            self.steps.push(Step::AwaitStart(seat));
            self.send();
        }
    }

    fn change(&mut self) {
        self.pause(&[0, 30, 150, 400, 700]);
        if self.settings.is_orderly || self.random.below(5) > 0 {
            self.change_member();
        } else if self.hung.is_some() {
            self.thaw();
        } else {
            let server = *self.random.one_of(&Server::ALL);
            self.hung = Some(server);
            if Server::BROKERS.contains(&server) {
                let previous = self.last_hung_broker.replace(server);
                if previous.is_some_and(|previous| previous != server) {
                    self.steps.push(Step::Pause(UNTIL_NEXT_PROBE));
                }
            }
            // Otherwise one send could meet two hung servers, one after the other.
            self.steps.extend([Step::AwaitSends, Step::Hang(server)]);
        }
        self.send();
    }

    fn close(&mut self) {
        self.thaw();
        for seat in (0..SEATS).map(Seat) {
            if self.seats[seat.0] == Presence::Suspended {
                self.tell(seat, Command::Resume);
            }
        }
        for seat in self.required_seats() {
            if self.seats[seat.0] == Presence::Absent {
                self.join(seat);
            }
        }
        self.steps.push(Step::AwaitSends);
    }

    fn change_member(&mut self) {
        let seat = Seat(self.random.below(SEATS));
        if self.seats[seat.0] == Presence::Absent {
            return self.join(seat);
        }
        let Settings {
            kind, is_orderly, ..
        } = self.settings;
        let exits = [
            Exit::Stop,
            Exit::Shutdown,
            Exit::TwoAtOnce,
            Exit::CancelledStop,
        ];
        let mut commands = exits.map(Command::Leave).to_vec();
        // Nothing tells when a dropped member has ended, so its instance name could not be used again.
        if kind != Kind::Broadcast {
            commands.push(Command::Leave(Exit::Drop));
        }
        if self.seats[seat.0] == Presence::Suspended {
            commands.extend([Command::Resume; 4]);
        } else if !kind.has_workers() {
            commands.extend([Command::Suspend; 2]);
        } else if !is_orderly {
            commands.extend([Command::Leave(Exit::Interrupt); 4]);
            // A dropped message of a stream is promised only to the queue's next owner.
            if kind != Kind::Stream {
                commands.extend([Command::ReplaceWorkers; 4]);
            }
        }
        let command = *self.random.one_of(&commands);
        self.tell(seat, command);
    }

    fn join(&mut self, seat: Seat) {
        self.seats[seat.0] = Presence::Consuming;
        self.steps.push(Step::Join(seat));
    }

    fn tell(&mut self, seat: Seat, command: Command) {
        self.seats[seat.0] = match command {
            Command::Suspend => Presence::Suspended,
            Command::Resume | Command::ReplaceWorkers => Presence::Consuming,
            Command::Leave(_) => Presence::Absent,
        };
        self.steps.push(Step::Tell(seat, command));
    }

    fn thaw(&mut self) {
        if let Some(server) = self.hung.take() {
            self.pause(&[300, 2000, 3500]);
            self.steps.push(Step::Thaw(server));
        }
    }

    fn pause(&mut self, choices_ms: &[u64]) {
        self.steps
            .push(Step::Pause(ms(*self.random.one_of(choices_ms))));
    }

    fn send(&mut self) {
        let first = self.jobs.len();
        for _ in 0..4 + self.random.below(5) {
            let has_key = self.settings.kind.is_ordered() && self.random.below(5) > 0;
            let job = Job {
                key: has_key.then(|| self.random.below(KEYS)),
                time: self.job_time(),
                flaw: self.flaw(),
            };
            self.jobs.push(job);
        }
        self.steps.push(Step::Send(first..self.jobs.len()));
    }

    fn job_time(&mut self) -> Duration {
        let long_jobs = self.jobs.iter().filter(|job| job.time == LONG_JOB).count();
        match self.random.below(41) {
            0 if long_jobs < MAX_LONG_JOBS => LONG_JOB,
            1 | 2 => MEDIUM_JOB,
            _ => ms(*self.random.one_of(&[0, 5, 50])),
        }
    }

    fn flaw(&mut self) -> Option<Flaw> {
        let kind = self.settings.kind;
        match self.random.below(61) {
            _ if !kind.has_dead_letters() => None,
            0..3 => Some(Flaw::FailsOnce),
            3 | 4 if !kind.has_workers() => Some(Flaw::PanicsOnce),
            5 | 6 => Some(Flaw::Rejected),
            // These would block an ordered consumer, as they should.
            7 if !kind.is_ordered() => Some(Flaw::FailsAlways),
            8 if !kind.is_ordered() => Some(Flaw::Unreadable),
            _ => None,
        }
    }
}
