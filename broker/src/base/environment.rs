//! What tests inject into a broker to control time, cause disk faults or shorten waits.

use std::sync::Arc;
use std::time::Duration;

use minimq_archive::Storage;
use minimq_common::clock::Clock;
use minimq_protocol::report::health::ProblemList;
use minimq_store::StoreClock;
use minimq_store::io::{Disk, RealDisk};
use tokio::sync::watch;

/// The clock, disk and timings of a broker. The default uses the system clock and the real disk.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Environment {
    /// The wall clock of the broker and its store: it stamps messages and decides when delayed ones are due.
    pub clock: Clock,
    /// The disk that holds the log, the queues and the index. The tables in `config/` are always on the machine's disk.
    pub disk: Arc<dyn Disk>,
    /// Where old messages are archived, in place of the configuration key `archiveLocation`.
    pub archive: Option<Storage>,
    /// Intervals and timeouts that have no configuration key.
    pub timings: Timings,
    /// Health problems of the `minimq node` process that hosts this broker. The broker reports them with its own.
    pub node_problems: Option<watch::Receiver<ProblemList>>,
    /// With `listenPort=0`, the broker takes this port if it is free, so that a restarted broker keeps its address.
    pub preferred_port: u16,
}

/// Periods and time limits that only tests change.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Timings {
    /// How long the broker waits for a client to answer a relayed request. Such a request comes from an admin tool, or
    /// is part of request-reply messaging.
    pub client_answer: Duration,
    /// How long master and slave may take for each step of their handshake.
    pub handshake_step: Duration,
    /// Interval at which a slave fetches its master's tables (topics, groups, offsets).
    pub table_copy: Duration,
    /// Lower bound on `registerNameServerPeriod`, the interval between registrations at the name servers.
    pub shortest_registration: Duration,
    pub(crate) lease: Duration,
    /// The lease with `quickFailover`.
    pub(crate) short_lease: Duration,
    /// How long a request waits for a writable master, for example during a failover.
    pub(crate) master_wait: Duration,
}

/// The default of `Timings::lease`. A master may ask its slaves for `Timings::short_lease` instead. A master must
/// never assume a longer lease than its slave does, or both could be master at once.
pub(crate) const LEASE: Duration = Duration::from_secs(6);

const SHORT_LEASE: Duration = Duration::from_secs(1);

/// Kept below the 3 s send timeout of RocketMQ's producers.
pub(crate) const DEFAULT_MASTER_WAIT: Duration = Duration::from_millis(2_500);

/// Reads a duration in ms from an environment variable that tests set. Always `None` in a release build.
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
            preferred_port: 0,
            timings: Timings {
                client_answer: Duration::from_secs(10),
                handshake_step: Duration::from_secs(5),
                table_copy: Duration::from_secs(10),
                shortest_registration: Duration::from_secs(10),
                lease: test_override("MINIMQ_TEST_LEASE_MS", "lease").unwrap_or(LEASE),
                short_lease: test_override("MINIMQ_TEST_SHORT_LEASE_MS", "short lease")
                    .unwrap_or(SHORT_LEASE),
                master_wait: test_override("MINIMQ_TEST_HOLD_MS", "hold")
                    .unwrap_or(DEFAULT_MASTER_WAIT),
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
