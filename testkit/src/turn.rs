//! Limits how many tests run servers at once.
//!
//! Servers have timeouts, and use CPU time even when idle. So too many at once make each other miss their heartbeats,
//! and make the whole run longer. The limit depends only on the number of cores, so that each run has the same load.
//!
//! A test has one turn, however many clusters it starts, and keeps it until its thread ends. So a test that has servers
//! never waits for another. Its first request decides the kind of its turn.

use std::cell::OnceCell;
use std::num::NonZero;
use std::sync::{Condvar, Mutex};

/// The running tests divide this many shares for each core.
const SHARES_PER_CORE: usize = 5;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Plain,
    Elections,
    Alone,
}

impl Kind {
    fn shares(self) -> usize {
        match self {
            Self::Plain => 1,
            Self::Elections => 2,
            Self::Alone => all_shares(),
        }
    }
}

fn all_shares() -> usize {
    SHARES_PER_CORE * std::thread::available_parallelism().map_or(1, NonZero::get)
}

static SHARES_IN_USE: Mutex<usize> = Mutex::new(0);
static TURN_ENDED: Condvar = Condvar::new();
/// Held by the test whose turn is next, so that smaller ones do not overtake it for ever.
static NEXT: Mutex<()> = Mutex::new(());

thread_local!(static TURN: OnceCell<Turn> = const { OnceCell::new() });

struct Turn(Kind);

impl Turn {
    fn wait_for(kind: Kind) -> Self {
        let _next = NEXT.lock().unwrap();
        let is_short = |in_use: &mut usize| *in_use + kind.shares() > all_shares();
        let in_use = TURN_ENDED.wait_while(SHARES_IN_USE.lock().unwrap(), is_short);
        *in_use.unwrap() += kind.shares();
        Self(kind)
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        *SHARES_IN_USE.lock().unwrap() -= self.0.shares();
        TURN_ENDED.notify_one();
    }
}

/// Blocks until the calling test may start servers. [`Program`](crate::Program) and the servers of
/// `minimq_test_servers` call this themselves.
pub fn take() {
    take_of(Kind::Plain);
}

/// The turn of a cluster that replaces a server after a short silence. Fewer of those run at once.
pub fn take_for_elections() {
    take_of(Kind::Elections);
}

/// The turn of a test whose subject is a lease or a timeout. No other test runs servers beside it, and its programs
/// keep the leases that users have. Call it before anything that starts a server.
pub fn take_alone() {
    take_of(Kind::Alone);
    assert!(is_alone(), "the test has a shared turn already");
}

pub(crate) fn is_alone() -> bool {
    TURN.with(|turn| turn.get().is_some_and(|turn| turn.0 == Kind::Alone))
}

fn take_of(kind: Kind) {
    // The thread of a test has its path as its name. Any other thread works for a test that may have a turn already.
    let thread = std::thread::current();
    if thread.name().is_some_and(|name| name.contains("::")) {
        TURN.with(|turn| _ = turn.get_or_init(|| Turn::wait_for(kind)));
    }
}
