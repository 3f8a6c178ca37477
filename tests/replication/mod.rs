//! Replication between broker processes that are killed and replaced.

mod deployed_filters;
pub(crate) mod elections;
mod failover;
mod kills;
pub(crate) mod load;
pub(crate) mod mistakes;
pub(crate) mod mixed_workload;
mod partitions;
mod quick_failover;
mod receiving;
mod tls;
mod upgrade;

use std::path::Path;
use std::time::Duration;

use minimq_testkit::Program;
use minimq_testkit::wait::Within;

use crate::broker_process::{Messages, pull_all};

/// Longer than anything takes.
const LONG: Duration = Duration::from_secs(40);
const WAIT: Within = Within(LONG);

/// A whole log; behind its end there are only zeros.
fn log(store: &Path) -> Vec<u8> {
    let files = std::fs::read_dir(store.join("commitlog")).unwrap();
    let mut files: Vec<_> = files.map(|file| file.unwrap().path()).collect();
    files.sort();
    let mut log = Vec::new();
    for file in files {
        match std::fs::read(file) {
            // A running broker renames and removes its spare file.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            read => log.append(&mut read.unwrap()),
        }
    }
    let end = log
        .iter()
        .rposition(|byte| *byte != 0)
        .map_or(0, |last| last + 1);
    log.truncate(end);
    log
}

/// All messages of a broker, as soon as it shows those at `places`, or after [`LONG`]. A synchronous master may answer
/// a send before the message is in its queue, and a new one first waits for its slaves.
fn pull_when_shown(broker: &Program, places: impl Iterator<Item = (i32, i64)> + Clone) -> Messages {
    let shown = WAIT.attempt(|| {
        let found = pull_all(broker);
        let has_all = places.clone().all(|place| found.contains_key(&place));
        has_all.then_some(found)
    });
    shown.unwrap_or_else(|| pull_all(broker))
}
