//! The web console's state for one account. A background task samples the cluster for the plots.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use minimq_ops::connection::context::Context;
use minimq_ops::output::text;
use tokio::sync::Mutex;
use tokio::task::{JoinHandle, spawn_local};

use super::diagnoses::DiagnosisCache;
use super::reading::{StatsSnapshot, update_roster};
use super::roster::Roster;
use super::samples::{Sample, Samples};
use super::tokens::Tokens;

/// The delay of the second sample. It is short because a plot needs two samples.
const FIRST_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Site {
    pub(super) cx: Context,
    pub(super) samples: RefCell<Samples>,
    pub(super) roster: RefCell<Roster>,
    pub(super) diagnoses: DiagnosisCache,
    /// The one-time tokens of the forms.
    pub(super) tokens: Tokens,
    /// Held while an action runs, so that actions run one at a time.
    pub(super) action_lock: Mutex<()>,
    /// The time between two samples.
    pub(super) interval: Duration,
}

impl Site {
    async fn sample_forever(&self) {
        let mut has_failed = false;
        let mut delay = self.interval.min(FIRST_INTERVAL);
        loop {
            let snapshot = StatsSnapshot::take(&self.cx, &self.roster).await;
            // Log only the first of consecutive failures; the pages show the error too.
            if let Err(failure) = &snapshot
                && !has_failed
            {
                tracing::warn!(
                    error = failure.describe(),
                    "the console cannot query the cluster"
                );
            }
            has_failed = snapshot.is_err();
            let sample = match snapshot {
                Ok(snapshot) => Sample::of(&snapshot),
                Err(_) => Sample::empty(text::now_ms()),
            };
            self.samples.borrow_mut().add(sample);
            tokio::time::sleep(delay).await;
            delay = self.interval;
        }
    }

    /// A notice for each broker set without a master. Pages send no request to such a set, so no error would show that
    /// their data is incomplete.
    pub(super) async fn missing_master_notices(&self) -> Vec<String> {
        let Ok(brokers) = update_roster(&self.cx, &self.roster).await else {
            return Vec::new();
        };
        let sets = self
            .roster
            .borrow()
            .sets_without_master(&brokers)
            .into_iter();
        sets.map(|set| format!("Broker set {set} has no master."))
            .collect()
    }
}

/// A `Site` with its sampling task, which stops when this value is dropped.
pub(super) struct SampledSite {
    pub(super) site: Rc<Site>,
    sampling: JoinHandle<()>,
}

impl SampledSite {
    pub(super) fn start(cx: Context, interval: Duration) -> Self {
        let site = Rc::new(Site {
            cx,
            samples: RefCell::default(),
            roster: RefCell::default(),
            diagnoses: DiagnosisCache::default(),
            tokens: Tokens::default(),
            action_lock: Mutex::default(),
            interval,
        });
        let sampled = site.clone();
        let sampling = spawn_local(async move { sampled.sample_forever().await });
        Self { site, sampling }
    }
}

impl Drop for SampledSite {
    fn drop(&mut self) {
        self.sampling.abort();
    }
}
