//! What a broker takes from its surroundings. A test passes its own to move the time, break the disk or shorten a wait.

use std::sync::Arc;
use std::time::Duration;

use minimq_archive::Place;
use minimq_common::clock::Clock;
use minimq_store::StoreClock;
use minimq_store::io::{Disk, RealDisk};

/// The clock, disk and timings of a broker. The default is the machine's.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Environment {
    /// The wall clock of the broker and its store: it stamps messages and decides when delayed ones are due.
    pub clock: Clock,
    /// The disk of log, queues and index. The tables in `config/` are always on the machine's disk.
    pub disk: Arc<dyn Disk>,
    /// An archive in place of `archiveLocation`.
    pub archive: Option<Place>,
    /// The waits that no configuration key sets.
    pub timings: Timings,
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
}

/// All members of a set must have the same lease, or two of them could be master at once. So it is no configuration key.
pub(crate) const LEASE: Duration = Duration::from_secs(6);

/// Tests shorten the lease of their broker processes with a variable, which only a debug build reads.
fn lease() -> Duration {
    if cfg!(debug_assertions)
        && let Ok(text) = std::env::var("MINIMQ_TEST_LEASE_MS")
        && let Ok(ms) = text.parse::<u64>()
    {
        tracing::warn!(
            "MINIMQ_TEST_LEASE_MS sets the lease to {ms} ms: remove the variable unless this is a test"
        );
        return Duration::from_millis(ms);
    }
    LEASE
}

impl Default for Environment {
    fn default() -> Self {
        Self {
            clock: Clock::system(),
            disk: Arc::new(RealDisk),
            archive: None,
            timings: Timings {
                client_answer: Duration::from_secs(10),
                handshake_step: Duration::from_secs(5),
                table_copy: Duration::from_secs(10),
                shortest_registration: Duration::from_secs(10),
                lease: lease(),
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
