//! What a broker takes from its surroundings. A test passes its own to move the time, break the disk or shorten a wait.

use std::sync::Arc;
use std::time::Duration;

use minimq_archive::Storage;
use minimq_common::clock::Clock;
use minimq_protocol::internal::health::ProblemList;
use minimq_store::StoreClock;
use minimq_store::io::{Disk, RealDisk};
use tokio::sync::watch;

/// The clock, disk and timings of a broker. The default is the machine's.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Environment {
    /// The wall clock of the broker and its store: it stamps messages and decides when delayed ones are due.
    pub clock: Clock,
    /// The disk of log, queues and index. The tables in `config/` are always on the machine's disk.
    pub disk: Arc<dyn Disk>,
    /// An archive in place of `archiveLocation`.
    pub archive: Option<Storage>,
    /// The waits that no configuration key sets.
    pub timings: Timings,
    /// What keeps the node in which the broker runs from being ready.
    pub(crate) node_problems: Option<watch::Receiver<ProblemList>>,
}

/// Periods and time limits that only tests change.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Timings {
    /// How long a client may take to answer a request that the broker passes on: one of a tool, or a reply.
    pub client_answer: Duration,
    /// How long master and slave may take for each step of their handshake.
    pub handshake_step: Duration,
    /// The pause between two copies of a master's tables.
    pub table_copy: Duration,
    /// The lowest value of `registerNameServerPeriod` that has an effect.
    pub shortest_registration: Duration,
    /// A slave does not become master within this time after an acknowledgement.
    pub(crate) lease: Duration,
    /// How long a request waits for a master that takes messages.
    pub(crate) hold: Duration,
}

/// Unless its master announces [`SHORT_LEASE`], a slave grants this one. If the master relied on a longer one, both could be master at once.
pub(crate) const LEASE: Duration = Duration::from_secs(6);

pub(crate) const SHORT_LEASE: Duration = Duration::from_secs(1);

/// Stock producers give up after 3 s.
const HOLD: Duration = Duration::from_millis(2_500);

/// Tests change a time of their broker processes with a variable, which only a debug build reads.
fn time_of_test(variable: &str, what: &str) -> Option<Duration> {
    let text = std::env::var(variable)
        .ok()
        .filter(|_| cfg!(debug_assertions))?;
    let ms = text.parse().ok()?;
    tracing::warn!(
        "{variable} sets the {what} to {ms} ms: remove the variable unless this is a test"
    );
    Some(Duration::from_millis(ms))
}

impl Default for Environment {
    fn default() -> Self {
        Self {
            clock: Clock::system(),
            disk: Arc::new(RealDisk),
            archive: None,
            node_problems: None,
            timings: Timings {
                client_answer: Duration::from_secs(10),
                handshake_step: Duration::from_secs(5),
                table_copy: Duration::from_secs(10),
                shortest_registration: Duration::from_secs(10),
                lease: time_of_test("MINIMQ_TEST_LEASE_MS", "lease").unwrap_or(LEASE),
                hold: time_of_test("MINIMQ_TEST_HOLD_MS", "hold").unwrap_or(HOLD),
            },
        }
    }
}

impl Environment {
    pub(crate) fn store_clock(&self) -> StoreClock {
        let manual = self.clock.manual_ms();
        manual.map_or(StoreClock::System, StoreClock::Manual)
    }
}
