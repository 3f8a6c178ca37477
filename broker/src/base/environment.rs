//! The clock, disk and timeouts that are injected into a broker. Tests replace them to control time, inject disk faults
//! or shorten waits.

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
    /// Archive storage that overrides the key `archiveLocation`.
    pub archive: Option<Storage>,
    /// Intervals and timeouts that have no configuration key.
    pub timings: Timings,
    /// Health problems of the `minimq node` process that hosts this broker. The broker reports them with its own.
    pub(crate) node_problems: Option<watch::Receiver<ProblemList>>,
}

/// Periods and time limits that only tests change.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Timings {
    /// Timeout for a client's answer to a request that the broker relays: an admin tool's request, or a request-reply
    /// message.
    pub client_answer: Duration,
    /// How long master and slave may take for each step of their handshake.
    pub handshake_step: Duration,
    /// Interval at which a slave fetches its master's tables (topics, groups, offsets).
    pub table_copy: Duration,
    /// The lowest value of `registerNameServerPeriod` that has an effect.
    pub shortest_registration: Duration,
    /// After acknowledging data to its master, a slave does not become master for this long.
    pub(crate) lease: Duration,
    /// How long a request waits for a writable master, for example during a failover.
    pub(crate) hold: Duration,
}

/// The lease that a slave grants its master, unless the master announces [`SHORT_LEASE`]. If the master assumed a
/// longer lease than the slave, both could be master at once.
pub(crate) const LEASE: Duration = Duration::from_secs(6);

/// The lease with `quickFailover`.
pub(crate) const SHORT_LEASE: Duration = Duration::from_secs(1);

/// Default of `Timings::hold`. It is below the 3 s send timeout of RocketMQ's producers.
const HOLD: Duration = Duration::from_millis(2_500);

/// Reads a duration in ms from an environment variable, with which tests tune broker processes. Always `None` in a
/// release build.
fn test_override(variable: &str, description: &str) -> Option<Duration> {
    let text = std::env::var(variable)
        .ok()
        .filter(|_| cfg!(debug_assertions))?;
    let ms = text.parse().ok()?;
    tracing::warn!(
        "{variable} sets the {description} to {ms} ms: remove the variable unless this is a test"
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
                lease: test_override("MINIMQ_TEST_LEASE_MS", "lease").unwrap_or(LEASE),
                hold: test_override("MINIMQ_TEST_HOLD_MS", "hold").unwrap_or(HOLD),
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
