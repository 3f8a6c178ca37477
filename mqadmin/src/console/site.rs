//! What the console knows of the cluster, as one account sees it.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::task::{JoinHandle, spawn_local};

use super::diagnoses::DiagnosisCache;
use super::reading::{StatsSnapshot, update_roster};
use super::roster::Roster;
use super::samples::{Sample, Samples};
use super::tokens::Tokens;
use crate::connection::context::Context;
use crate::output::text;

/// A plot needs two samples, so the second one comes early.
const FIRST_INTERVAL: Duration = Duration::from_secs(2);

/// The state that all pages share.
pub(super) struct Site {
    pub(super) cx: Context,
    pub(super) samples: RefCell<Samples>,
    pub(super) roster: RefCell<Roster>,
    pub(super) diagnoses: DiagnosisCache,
    pub(super) tokens: Tokens,
    /// Locked while an action runs, so that actions run one after another.
    pub(super) turn: Mutex<()>,
    /// The time between two samples.
    pub(super) interval: Duration,
}

impl Site {
    async fn sample(&self) {
        let mut has_failed = false;
        let mut pause = self.interval.min(FIRST_INTERVAL);
        loop {
            let reading = StatsSnapshot::take(&self.cx, &self.roster).await;
            // Logged once; the pages show the error too.
            if let Err(failure) = &reading
                && !has_failed
            {
                tracing::warn!(
                    error = failure.describe(),
                    "the console cannot query the cluster"
                );
            }
            has_failed = reading.is_err();
            let sample = match reading {
                Ok(reading) => Sample::of(&reading),
                Err(_) => Sample::empty(text::now_ms()),
            };
            self.samples.borrow_mut().add(sample);
            tokio::time::sleep(pause).await;
            pause = self.interval;
        }
    }

    /// A notice for each broker set without a master. No request to such a set fails, so a page would not notice what it lacks.
    pub(super) async fn absent_masters(&self) -> Vec<String> {
        let Ok(places) = update_roster(&self.cx, &self.roster).await else {
            return Vec::new();
        };
        let sets = self
            .roster
            .borrow()
            .sets_without_master(&places)
            .into_iter();
        sets.map(|set| format!("Broker set {set} has no master."))
            .collect()
    }
}

/// A site that takes samples for its plots until this is dropped.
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
            turn: Mutex::default(),
            interval,
        });
        let sampled = site.clone();
        let sampling = spawn_local(async move { sampled.sample().await });
        Self { site, sampling }
    }
}

impl Drop for SampledSite {
    fn drop(&mut self) {
        self.sampling.abort();
    }
}
