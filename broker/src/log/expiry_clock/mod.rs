//! The time by which log files, messages and segments expire. A wrong wall clock suspends expiry (`docs/expiry.md`).
//!
//! | module | what |
//! |---|---|
//! | `watch` | compares the wall clock with the monotonic one, the name servers and the log |
//! | `ages` | corrects the store times that a wrong clock has left |
//! | `history` | what outlasts a restart |

mod ages;
mod history;
mod watch;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use minimq_common::clock::Clock;
use minimq_store::Store;
use minimq_store::internal::FileAges;
use tokio_util::sync::CancellationToken;

use crate::base::{Mutex, SavedFile, in_thread, name_servers_of};
use crate::config::BrokerConfig;

use history::History;
use watch::{Sample, Suspension, Watch};

pub(crate) use ages::{Ages, Corrections};

const FILE: &str = "clock.txt";
const TICK: Duration = Duration::from_secs(1);

pub(crate) struct ExpiryClock {
    clock: Clock,
    store: Arc<Store>,
    file: SavedFile,
    watch: Mutex<Watch>,
}

impl ExpiryClock {
    /// Reads the history, and becomes the clock of the store's cleaner.
    pub(super) fn open(config: &BrokerConfig, clock: Clock, store: Arc<Store>) -> Arc<Self> {
        let file = SavedFile::new(&config.store.store_path_root_dir, FILE);
        let history = file.read(History::parse).unwrap_or_else(|error| {
            tracing::error!(%error, "earlier steps of the wall clock are forgotten");
            None
        });
        let has_name_servers = is_real(&clock) && !name_servers_of(config).is_empty();
        let watch = Mutex::new(Watch::new(
            history,
            sample(&clock, &store),
            has_name_servers,
        ));
        let opened = Arc::new(Self {
            clock,
            store,
            file,
            watch,
        });
        opened
            .store
            .cleaner()
            .set_ages(Arc::<Self>::downgrade(&opened));
        opened
    }

    /// Checks the very reading that it returns, so no step can come between the check and its use.
    pub(crate) fn ages(&self) -> Result<Ages, Suspension> {
        let mut watch = self.watch.lock();
        watch.observe(sample(&self.clock, &self.store))
    }

    /// Why nothing expires.
    pub(crate) fn trouble(&self) -> Option<String> {
        Some(self.ages().err()?.to_string())
    }

    pub(crate) fn note_name_server(&self, server: &str, wall_ms: Option<i64>) {
        if is_real(&self.clock) {
            self.watch
                .lock()
                .note_name_server(server, wall_ms, self.clock.read().monotonic_ms);
        }
    }

    /// Logs suspensions and saves the history, until the broker stops.
    pub(crate) async fn keep_watching(self: Arc<Self>, stopping: CancellationToken) {
        let mut saved = String::new();
        let mut was_suspended = false;
        loop {
            let is_last = stopping
                .run_until_cancelled(tokio::time::sleep(TICK))
                .await
                .is_none();
            let trouble = self.trouble();
            match &trouble {
                Some(trouble) if !was_suspended => tracing::warn!("{trouble}"),
                None if was_suspended => tracing::info!("expiry resumes"),
                _ => {}
            }
            was_suspended = trouble.is_some();
            let text = self.watch.lock().history.to_text();
            if text != saved {
                saved.clone_from(&text);
                let clock = self.clone();
                // It fails only if the runtime ends.
                let _ = in_thread(move || clock.file.write_or_log(|| text.into_bytes())).await;
            }
            if is_last {
                return;
            }
        }
    }
}

impl FileAges for ExpiryClock {
    fn age_ms(&self, offsets: Range<i64>, modified_ms: i64) -> Option<i64> {
        Some(self.ages().ok()?.age_ms(offsets, modified_ms))
    }
}

/// Name servers always have the machine's clock, which says nothing about a manual one.
fn is_real(clock: &Clock) -> bool {
    clock.manual_ms().is_none()
}

fn sample(clock: &Clock, store: &Store) -> Sample {
    Sample {
        clock: clock.read(),
        log_end: store.log().max_offset().get(),
        stored_ms: store.log().last_store_timestamp(),
    }
}
