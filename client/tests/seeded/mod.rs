//! The real client skips nothing, whatever its application and its servers do.
//!
//! A seed chooses a [`scenario`], which [`play`] performs on a [`cluster`] of its own. The [`members`] of one group run
//! the [`application`], and the [`ledger`] checks what they do.
//!
//! `MINIMQ_SEEDS=100..200` says which seeds are run, and `MINIMQ_HISTORY` how many events a failure shows. Time is
//! real, so a seed repeats its scenario but not every race.

mod application;
mod cluster;
mod ledger;
mod members;
mod play;
mod scenario;

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use minimq_common::temporary::TemporaryFolder;
use parking_lot::Mutex;

use ledger::Ledger;
use scenario::Scenario;

/// A seed mostly waits.
const SEEDS_AT_ONCE: usize = 10;
/// Ends a seed in which a call never returns.
const SEED_TIMEOUT: Duration = Duration::from_secs(180);

#[test]
#[ignore = "holds the client to its default timeouts, so it needs the machine for itself; .ci/run runs it"]
fn every_kind_of_consumer_keeps_its_guarantees() {
    run_all(minimq_testkit::seeds(0..30));
}

fn run_all(seeds: Range<u64>) {
    let waiting = Mutex::new(seeds);
    let failed = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..SEEDS_AT_ONCE {
            scope.spawn(|| {
                for seed in std::iter::from_fn(|| waiting.lock().next()) {
                    if !passes(seed) {
                        failed.lock().push(seed);
                    }
                }
            });
        }
    });
    let mut failed = failed.into_inner();
    failed.sort_unstable();
    assert!(failed.is_empty(), "these seeds fail: {failed:?}");
}

fn passes(seed: u64) -> bool {
    let scenario = Arc::new(Scenario::new(seed));
    let ledger = Arc::new(Ledger::new(scenario.clone()));
    let folder = TemporaryFolder::new().unwrap();
    // Dropping the runtime ends whatever the seed has left running.
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .thread_name(format!("seed {seed}"))
        .enable_all()
        .build()
        .unwrap();
    let playing = play::play(scenario.clone(), ledger.clone(), folder.path());
    let limited = async { tokio::time::timeout(SEED_TIMEOUT, playing).await };
    match catch_unwind(AssertUnwindSafe(|| runtime.block_on(limited))) {
        Ok(Ok(())) => {}
        Ok(Err(_)) => ledger.violation(format!("no end within {SEED_TIMEOUT:?}")),
        Err(_) => ledger.violation("the test has panicked, see above"),
    }
    let shown = std::env::var("MINIMQ_HISTORY").map_or(60, |lines| lines.parse().unwrap());
    let Some(report) = ledger.failure_report(shown) else {
        return true;
    };
    eprintln!(
        "seed {seed} fails. Repeat it with MINIMQ_SEEDS={seed}..{} cargo test --workspace --test client seeded:: -- \
         --ignored\n{scenario}\n{report}\n",
        seed + 1
    );
    false
}
