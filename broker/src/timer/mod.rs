//! Timed messages. Each waits as a record in one internal queue, whose entries hold the due times. The journal says which are done.
//!
//! | module | what |
//! |---|---|
//! | `accept` | which time a send asks for |
//! | `done` | the table of those that no longer wait |
//! | `schedule` | which are due next |
//! | `deliver` | which are delivered or moved next; `waiting` copies them |
//! | `recall`, `list` | the requests |

mod accept;
mod deliver;
mod done;
mod list;
mod recall;
mod schedule;

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use parking_lot::Mutex;

pub(crate) use accept::{due_of, no_number, refuse_timer};
pub(crate) use done::{BLOCK, Done};
pub(crate) use list::list;
pub(crate) use recall::recall;
pub(crate) use schedule::{Entries, Schedule, Timer};

/// Upper ends of the classes of lateness, ms.
pub(crate) const LATE_ENDS_MS: [i64; 8] = [2, 5, 10, 50, 250, 1_000, 10_000, 60_000];

/// What a broker knows of its timers beside the journal.
#[derive(Debug, Default)]
pub(crate) struct Timers {
    /// Only a master has one.
    schedule: Mutex<Schedule>,
    /// When the delivery thread wakes by itself, ms since 1970. It need not be woken for a later timer.
    pub(crate) wakes_at: AtomicI64,
    /// Deliveries in each class of lateness, and beyond the last.
    pub(crate) late: [AtomicU64; LATE_ENDS_MS.len() + 1],
    pub(crate) late_ms: AtomicU64,
    pub(crate) recalled: AtomicU64,
}

impl Timers {
    pub(crate) fn count_lateness(&self, ms: i64) {
        let class = LATE_ENDS_MS.partition_point(|end| *end < ms);
        self.late[class].fetch_add(1, Ordering::Relaxed);
        self.late_ms.fetch_add(ms.max(0) as u64, Ordering::Relaxed);
    }
}
