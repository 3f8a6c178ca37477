//! The events of a history, and the strategies that generate them.

use proptest::prelude::*;

pub(super) const TOPICS: [&str; 3] = ["TopicA", "TopicB", "TopicC"];
pub(super) const QUEUES: i32 = 2;

/// Topic, queue and body length of each.
pub(super) type Messages = Vec<(usize, i32, usize)>;

#[derive(Clone, Debug)]
pub(super) enum Event {
    Append(Messages),
    WaitFlushed,
    Dispatched,
    Do(Work),
    /// A clean stop and a start.
    Reopen,
    /// The process is killed, but the machine continues to run.
    Kill,
    Cut(Kept),
    Interrupted(Work, Interruption),
}

/// Something that changes the disk several times.
#[derive(Clone, Debug)]
pub(super) enum Work {
    /// Writes queues and index to disk, and then the checkpoint.
    FlushQueues,
    DeleteTopic(usize),
    /// Deletes the oldest file of the log, and the files that only refer to it.
    Clean,
    /// Deletes the queues whose messages are all deleted.
    CleanExpired,
    Append(Messages),
    Close,
    /// A start after the process was killed.
    Start,
    /// Cuts one message and this many more off the end of the log, as a slave does if its log differs from its
    /// master's, and stops cleanly.
    CutLog(usize),
}

/// A power cut during a [`Work`].
#[derive(Clone, Debug)]
pub(super) struct Interruption {
    /// Number of changes to the disk before the cut.
    pub(super) changes: u64,
    /// Messages that are sent, and the number of changes before that.
    pub(super) sent: (u64, Messages),
    pub(super) kept: Kept,
}

/// Decides which sectors and names a cut keeps: a seed for random answers, and how many of four are yes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Kept(pub(super) u64, pub(super) u8);

impl Kept {
    pub(super) const NOTHING: Self = Self(0, 0);
    pub(super) const EVERYTHING: Self = Self(1, 4);
}

fn messages(most: usize) -> impl Strategy<Value = Messages> {
    let size = prop_oneof![4 => 0..200_usize, 2 => 200..3_000_usize, 1 => 3_000..12_000_usize];
    prop::collection::vec((0..TOPICS.len(), 0..QUEUES, size), 1..most)
}

fn kept() -> impl Strategy<Value = Kept> {
    (any::<u64>(), 0..=4_u8).prop_map(|(seed, kept)| Kept(seed, kept))
}

fn work() -> impl Strategy<Value = Work> {
    prop_oneof![
        2 => Just(Work::FlushQueues),
        3 => (0..TOPICS.len()).prop_map(Work::DeleteTopic),
        1 => Just(Work::Clean),
        1 => Just(Work::CleanExpired),
    ]
}

fn interruption() -> impl Strategy<Value = Interruption> {
    let changes = || prop_oneof![3 => 0..30_u64, 1 => 30..150_u64];
    (changes(), changes(), messages(6), kept()).prop_map(|(changes, at, messages, kept)| {
        let sent = (at.min(changes), messages);
        Interruption {
            changes,
            sent,
            kept,
        }
    })
}

pub(super) fn event() -> impl Strategy<Value = Event> {
    let interrupted = prop_oneof![
        8 => work(),
        1 => messages(12).prop_map(Work::Append),
        1 => Just(Work::Close),
        2 => Just(Work::Start),
        2 => (1..30_usize).prop_map(Work::CutLog),
    ];
    prop_oneof![
        8 => messages(12).prop_map(Event::Append),
        3 => Just(Event::WaitFlushed),
        3 => Just(Event::Dispatched),
        2 => work().prop_map(Event::Do),
        1 => Just(Event::Reopen),
        1 => Just(Event::Kill),
        2 => kept().prop_map(Event::Cut),
        3 => (interrupted, interruption()).prop_map(|(work, when)| Event::Interrupted(work, when)),
    ]
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Setup {
    /// Whether appends write to the disk, as on file systems that need new blocks for each write.
    pub(super) copies: bool,
    /// Length of a queue file. It is either a few entries, so that a cut can lose some files of a queue and keep later
    /// ones, or some sectors, so that it can lose a part of a file or of an entry.
    pub(super) queue_file: u64,
    pub(super) ext: bool,
    /// Whether a thread flushes the queues. Without it, a missing sync shows however slow the machine is.
    pub(super) flushes_queues: bool,
}

impl Setup {
    pub(super) const PLAIN: Self = Self {
        copies: false,
        queue_file: 400,
        ext: false,
        flushes_queues: false,
    };
}

pub(super) fn setup() -> impl Strategy<Value = Setup> {
    let queue_file = prop_oneof![Just(60), Just(400), Just(2_000)];
    (queue_file, any::<[bool; 3]>()).prop_map(|(queue_file, [copies, ext, flushes_queues])| Setup {
        copies,
        queue_file,
        ext,
        flushes_queues,
    })
}
