//! The time by which log files, messages and segments expire. A wrong wall clock suspends expiry (`docs/reference/retention.md`).
//!
//! | module | what |
//! |---|---|
//! | `watch` | compares the wall clock with the monotonic one, the name servers and the log |
//! | `history` | what outlasts a restart |
//! | `log_times` | the longer `fileReservedTime` of earlier masters |
//! | `recording` | what outlasts a failover |

mod history;
mod log_times;
mod recording;
mod watch;

use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use minimq_common::clock::Clock;
use minimq_common::config::Config;
use minimq_common::system::read_proc;
use minimq_store::Store;
use minimq_store::backup::RESTORED;
use minimq_store::internal::FileAges;
use tokio_util::sync::CancellationToken;

use crate::base::{Mutex, SavedFile, in_thread, name_servers_of};
use crate::config::BrokerConfig;
use crate::log::journal::{Journal, StoreLog};
use crate::state::{Ages, Correction, ExpiryEdit, ExpiryTerms, LogTime, QueueLocks};

use history::History;
use log_times::{IMPLIED, KeyOrigin, Predecessor};
use watch::{HOUR_MS, Sample, Suspension, Watch};

const FILE: &str = "clock.txt";
const TICK: Duration = Duration::from_secs(1);
/// While there are queue locks, the file is written once in this time.
const LOCKS_STEP_MS: i64 = 5_000;

pub(crate) struct ExpiryClock {
    config: Arc<Config<BrokerConfig>>,
    clock: Clock,
    store: Arc<Store>,
    file: SavedFile,
    watch: Mutex<Watch>,
    terms: Arc<ExpiryTerms>,
    key_origin: Mutex<KeyOrigin>,
    locks: Arc<QueueLocks>,
    /// What the last run has left as [`History::locks_renewed_ms`].
    locks_renewed_ms: Option<i64>,
}

impl ExpiryClock {
    /// Reads the history, and becomes the clock of the store's cleaner.
    pub(super) fn open(
        config: Arc<Config<BrokerConfig>>,
        clock: Clock,
        store: Arc<Store>,
        journal: &Journal<StoreLog>,
    ) -> Arc<Self> {
        let keys = config.to_arc();
        let file = SavedFile::new(&keys.store.store_path_root_dir, FILE);
        let history = file.read(History::parse).unwrap_or_else(|error| {
            tracing::error!(%error, "earlier steps of the wall clock are forgotten");
            None
        });
        let has_name_servers = is_real(&clock) && !name_servers_of(&keys).is_empty();
        let terms = journal.tables().expiry.clone();
        let hours = keys.store.file_reserved_time;
        // For the first snapshot, which may come before the first tick.
        if !journal.is_source() && hours != IMPLIED.hours && terms.log_times().is_empty() {
            terms.apply(ExpiryEdit::LogTimes(vec![LogTime { hours, ..IMPLIED }]));
        }
        let is_restored = keys.store.store_path_root_dir.join(RESTORED).exists();
        let predecessor = match history.as_ref().and_then(|history| history.log_hours) {
            Some(hours) => Predecessor::LastRun { hours },
            None if is_restored => Predecessor::OtherBroker,
            None => Predecessor::Unknown,
        };
        let key_origin = Mutex::new(KeyOrigin {
            predecessor,
            overridden: None,
        });
        let is_first_start = history.is_none();
        let locks_renewed_ms = history
            .as_ref()
            .and_then(|history| history.locks_renewed_ms);
        let mut watch = Watch::new(
            history,
            sample(&clock, &store),
            has_name_servers,
            boot_id(&clock),
        );
        if is_restored && is_first_start {
            watch
                .history
                .corrections
                .add(as_if_stored_now(&clock, &store));
            // At once, because the mark of the restore may be removed before the first tick.
            file.write_or_log(|| watch.history.to_text().into_bytes());
        }
        let opened = Arc::new(Self {
            config,
            clock,
            store,
            file,
            watch: Mutex::new(watch),
            terms,
            key_origin,
            locks: journal.tables().locks.clone(),
            locks_renewed_ms,
        });
        opened
            .store
            .cleaner()
            .set_ages(Arc::<Self>::downgrade(&opened));
        opened
    }

    /// Checks the very reading that it returns, so no step can come between the check and its use.
    pub(crate) fn ages(&self) -> Result<Ages, Suspension> {
        let recorded = self.terms.corrections();
        let mut watch = self.watch.lock();
        let mut ages = watch.observe(sample(&self.clock, &self.store))?;
        for (member, corrections) in recorded {
            if Some(member) != watch.history.member {
                ages.include(corrections);
            }
        }
        Ok(ages)
    }

    /// Call this before a slave becomes master. Whoever has lowered its key meant one copy, and not the messages of the whole set.
    pub(crate) fn note_promotion(&self) {
        *self.key_origin.lock() = KeyOrigin {
            predecessor: Predecessor::OtherBroker,
            overridden: None,
        };
    }

    /// The times that bind this member.
    fn log_times(&self) -> Vec<LogTime> {
        let config = self.config.to_arc();
        let recorded = self.terms.log_times();
        let log = self.store.log();
        let offsets = log.min_offset().get()..log.max_offset().get();
        let mut origin = self.key_origin.lock();
        // The same times may be requested again later.
        origin.overridden.take_if(|times| *times != recorded);
        if !config.is_slave() {
            origin.of_master(&recorded, config.store.file_reserved_time, offsets)
        } else if config.store.enable_controller_mode {
            log_times::of_candidate(&recorded)
        } else {
            origin.of_slave(&recorded)
        }
    }

    /// For how long the log at an offset is kept, if that is above `fileReservedTime`.
    fn longer_hours(&self, offset: i64) -> Option<i64> {
        let times = self
            .log_times()
            .into_iter()
            .filter(|time| offset < time.below);
        let hours = times.map(|time| time.hours).max()?;
        (hours > self.config.get().store.file_reserved_time).then_some(hours)
    }

    /// For a new master: the latest time at which a holder may have renewed its queue lock. The journal has no renewals.
    pub(crate) fn last_lock_renewal_ms(&self) -> i64 {
        let now_ms = self.clock.now_ms();
        // In a set, another member may have been master until now.
        let is_alone = self.store.log_store().epochs().is_none() && !self.config.get().is_slave();
        match self.locks_renewed_ms {
            Some(renewed_ms) if is_alone => renewed_ms.min(now_ms),
            _ => now_ms,
        }
    }

    /// A time after the next tick, so that it also holds after a crash.
    fn limit_of_lock_renewals_ms(&self) -> Option<i64> {
        let next_tick_ms = self.clock.now_ms() + TICK.as_millis() as i64;
        (self.locks.count() > 0).then(|| (next_tick_ms / LOCKS_STEP_MS + 1) * LOCKS_STEP_MS)
    }

    /// Why nothing expires.
    pub(crate) fn trouble(&self) -> Option<String> {
        Some(self.ages().err()?.to_string())
    }

    pub(crate) fn note_name_server(&self, server: &str, wall_ms: Option<i64>, own_address: &str) {
        if is_real(&self.clock) {
            let now = self.clock.read();
            let mut watch = self.watch.lock();
            watch.note_name_server(server, wall_ms, now.monotonic_ms);
            if wall_ms.is_some() && is_other_machine(server, own_address) {
                watch.confirm_downtime(now);
            }
        }
    }

    /// Logs suspensions and saves the history, until the broker stops.
    async fn keep_watching(self: Arc<Self>, stopping: CancellationToken) {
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
            let hours = self.config.get().store.file_reserved_time;
            self.watch.lock().history.log_hours = Some(hours);
            self.watch.lock().history.locks_renewed_ms = self.limit_of_lock_renewals_ms();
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
        let kept_ms = self
            .longer_hours(offsets.start)
            .unwrap_or(0)
            .saturating_mul(HOUR_MS);
        let age_ms = self.ages().ok()?.age_ms(offsets, modified_ms);
        // The cleaner knows only the key, and keeps a file without an age.
        (!(0..kept_ms).contains(&age_ms)).then_some(age_ms)
    }
}

/// Lets the retention period of the whole log start again. Otherwise a restored broker would expire what it has just got back.
fn as_if_stored_now(clock: &Clock, store: &Store) -> Correction {
    let now_ms = clock.now_ms();
    Correction {
        offsets: store.log().min_offset().get().max(0)..store.log().max_offset().get(),
        behind_ms: now_ms,
        latest_ms: now_ms,
    }
}

/// Name servers always have the machine's clock, which says nothing about a manual one.
fn is_real(clock: &Clock) -> bool {
    clock.manual_ms().is_none()
}

/// Changes when the monotonic clock begins again. `None` if the system does not tell.
fn boot_id(clock: &Clock) -> Option<i64> {
    if !is_real(clock) {
        return Some(0);
    }
    let id = read_proc("sys/kernel/random/boot_id").ok()?;
    i64::from_str_radix(id.split('-').next()?, 16).ok()
}

fn is_other_machine(address: &str, own_address: &str) -> bool {
    let [host, own_host] = [address, own_address].map(|address| {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        host.trim_matches(['[', ']'])
    });
    host != own_host
        && host != "localhost"
        && !host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

fn sample(clock: &Clock, store: &Store) -> Sample {
    Sample {
        clock: clock.read(),
        log_end: store.log().max_offset().get(),
        stored_ms: store.log().last_store_timestamp(),
    }
}
