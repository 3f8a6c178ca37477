//! Decides how old log files, messages and archived data are, for retention (`docs/reference/retention.md`). Simply
//! comparing timestamps with the wall clock could delete data too early, so there are three safeguards:
//!
//! * After a jump of the wall clock (a *step*), or while that clock otherwise seems wrong, expiry is *suspended*.
//! * A correction is recorded if the clock was behind when a part of the log was written, or if that part comes from a
//!   backup.
//! * Retention periods keep a new master with a lower `fileReservedTime` from deleting older parts of the log sooner.
//!
//! Corrections and retention periods are replicated through the journal.
//!
//! A background task runs once a second (a *tick*) and saves the clock's history to `clock.txt`. That file also records
//! when queue locks were last renewed, so that they expire on time after a restart.

mod history;
mod log_times;
mod recording;
mod watch;

use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use history::ClockHistory;
use log_times::{IMPLIED_RETENTION, Predecessor, RetentionOrigin};
use minimq_common::clock::Clock;
use minimq_common::config::Config;
use minimq_common::system::read_proc;
use minimq_store::Store;
use minimq_store::backup::RESTORED;
use minimq_store::retention::cleaner::FileAges;
use tokio_util::sync::CancellationToken;
use watch::{ClockMonitor, HOUR_MS, Sample, Suspension};

use crate::base::{Mutex, SavedFile, in_thread, name_servers_of};
use crate::config::BrokerConfig;
use crate::log::journal::{Journal, StoreLog};
use crate::state::{
    AgeCalculator, Correction, ExpiryEdit, ExpiryTable, QueueLocks, RetentionPeriod,
};

const HISTORY_FILE: &str = "clock.txt";
const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// The saved time of lock renewals is rounded up to a multiple of this. So while there are queue locks, `clock.txt` is
/// rewritten at this interval.
const RENEWAL_ROUNDING_MS: i64 = 5_000;

pub(crate) struct ExpiryClock {
    config: Arc<Config<BrokerConfig>>,
    clock: Clock,
    store: Arc<Store>,
    file: SavedFile,
    monitor: Mutex<ClockMonitor>,
    /// The corrections and retention periods that the journal has recorded.
    expiry_state: Arc<ExpiryTable>,
    retention_origin: Mutex<RetentionOrigin>,
    locks: Arc<QueueLocks>,
    /// An upper bound on when a queue lock was last renewed in the broker's previous run.
    locks_renewed_ms: Option<i64>,
}

impl ExpiryClock {
    /// Reads the history, and registers this clock with the store's cleaner.
    pub(super) fn open(
        config: Arc<Config<BrokerConfig>>,
        clock: Clock,
        store: Arc<Store>,
        journal: &Journal<StoreLog>,
    ) -> Arc<Self> {
        let settings = config.to_arc();
        let file = SavedFile::new(&settings.store.store_path_root_dir, HISTORY_FILE);
        let history = file.read(ClockHistory::parse).unwrap_or_else(|error| {
            tracing::error!(%error, "earlier steps of the wall clock are forgotten");
            None
        });
        let has_name_servers = is_system_clock(&clock) && !name_servers_of(&settings).is_empty();
        let expiry_state = journal.tables().expiry.clone();
        let hours = settings.store.file_reserved_time;
        // If the journal is not in use yet, it will start with a snapshot of the metadata tables. That snapshot may be
        // written before the first tick records the retention, so put a non-default retention into the table now.
        if !journal.is_source_of_tables()
            && hours != IMPLIED_RETENTION.hours
            && expiry_state.retention_periods().is_empty()
        {
            expiry_state.apply(ExpiryEdit::RetentionPeriods(vec![RetentionPeriod {
                hours,
                ..IMPLIED_RETENTION
            }]));
        }
        let is_restored = settings.store.store_path_root_dir.join(RESTORED).exists();
        // If this broker's last run wrote the existing log, a lower `fileReservedTime` is deliberate, and may apply to
        // existing messages. Another broker's messages keep their retention.
        let predecessor = match history.as_ref().and_then(|history| history.retention_hours) {
            Some(hours) => Predecessor::LastRun { hours },
            None if is_restored => Predecessor::OtherBroker,
            None => Predecessor::Unknown,
        };
        let retention_origin = Mutex::new(RetentionOrigin {
            predecessor,
            overridden: None,
        });
        let is_first_start = history.is_none();
        let locks_renewed_ms = history
            .as_ref()
            .and_then(|history| history.locks_renewed_ms);
        let mut monitor = ClockMonitor::new(
            history,
            sample(&clock, &store),
            has_name_servers,
            boot_id(&clock),
        );
        if is_restored && is_first_start {
            monitor
                .history
                .corrections
                .add(as_if_stored_now(&clock, &store));
            // Save at once, because the restore's marker file may be removed before the first tick.
            file.write_or_log(|| monitor.history.to_text().into_bytes());
        }
        let opened = Arc::new(Self {
            config,
            clock,
            store,
            file,
            monitor: Mutex::new(monitor),
            expiry_state,
            retention_origin,
            locks: journal.tables().locks.clone(),
            locks_renewed_ms,
        });
        opened
            .store
            .cleaner()
            .set_ages(Arc::<Self>::downgrade(&opened));
        opened
    }

    /// Checks the wall clock, and returns a calculator for message ages, or why expiry is suspended. The calculator
    /// keeps the reading that was checked, so a later clock jump cannot affect it.
    pub(crate) fn ages(&self) -> Result<AgeCalculator, Suspension> {
        let recorded = self.expiry_state.corrections();
        let mut monitor = self.monitor.lock();
        let mut ages = monitor.observe(sample(&self.clock, &self.store))?;
        // Add the corrections that other brokers have journaled. The monitor has this broker's own.
        for (member, corrections) in recorded {
            if Some(member) != monitor.history.member_id {
                ages.add_corrections(corrections);
            }
        }
        Ok(ages)
    }

    /// Call this before a slave becomes master. A lower `fileReservedTime` on a slave was meant for that replica, and
    /// must not shorten the retention of the whole broker set.
    pub(crate) fn on_promotion(&self) {
        *self.retention_origin.lock() = RetentionOrigin {
            predecessor: Predecessor::OtherBroker,
            overridden: None,
        };
    }

    fn retention_periods(&self) -> Vec<RetentionPeriod> {
        let config = self.config.to_arc();
        let recorded = self.expiry_state.retention_periods();
        let log = self.store.log();
        let offsets = log.min_offset().get()..log.max_offset().get();
        let mut origin = self.retention_origin.lock();
        // If the journal no longer has the periods that an admin request has overridden, that request is recorded.
        // Forget those periods then, so that they count if they are ever recorded again.
        origin.overridden.take_if(|periods| *periods != recorded);
        if !config.is_slave() {
            origin.periods_for_master(&recorded, config.store.file_reserved_time, offsets)
        } else if config.store.enable_controller_mode {
            log_times::periods_for_candidate(&recorded)
        } else {
            origin.periods_for_slave(&recorded)
        }
    }

    /// How many hours the log at `offset` is kept. `None` unless that is longer than `fileReservedTime`.
    fn extended_retention_hours(&self, offset: i64) -> Option<i64> {
        let periods = self
            .retention_periods()
            .into_iter()
            .filter(|period| offset < period.end_offset);
        let hours = periods.map(|period| period.hours).max()?;
        (hours > self.config.get().store.file_reserved_time).then_some(hours)
    }

    /// For a new master: an upper bound on when a queue lock was last renewed. The exact time is unknown, because
    /// renewals are not replicated.
    pub(crate) fn last_lock_renewal_ms(&self) -> i64 {
        let now_ms = self.clock.now_ms();
        // The saved time is valid only if no other broker can have been master since. A store without epochs was never
        // replicated.
        let is_unreplicated =
            self.store.log_store().epochs().is_none() && !self.config.get().is_slave();
        match self.locks_renewed_ms {
            Some(renewed_ms) if is_unreplicated => renewed_ms.min(now_ms),
            _ => now_ms,
        }
    }

    /// An upper bound on when a queue lock was renewed, or `None` without locks. The bound lies after the next tick, so
    /// it also covers renewals between this save and a crash.
    fn lock_renewal_time_to_save_ms(&self) -> Option<i64> {
        let next_tick_ms = self.clock.now_ms() + TICK_INTERVAL.as_millis() as i64;
        (self.locks.count() > 0)
            .then(|| (next_tick_ms / RENEWAL_ROUNDING_MS + 1) * RENEWAL_ROUNDING_MS)
    }

    pub(crate) fn suspension_reason(&self) -> Option<String> {
        Some(self.ages().err()?.to_string())
    }

    /// Records a name server's time. Only a server on another machine has an independent clock, and can confirm that
    /// the broker's apparent downtime was real.
    pub(crate) fn record_name_server_time(
        &self,
        server: &str,
        wall_ms: Option<i64>,
        local_address: &str,
    ) {
        if is_system_clock(&self.clock) {
            let now = self.clock.read();
            let mut monitor = self.monitor.lock();
            monitor.record_name_server_time(server, wall_ms, now.monotonic_ms);
            if wall_ms.is_some() && is_other_machine(server, local_address) {
                monitor.confirm_downtime(now);
            }
        }
    }

    async fn run_monitor(self: Arc<Self>, stopping: CancellationToken) {
        let mut saved_text = String::new();
        let mut was_suspended = false;
        loop {
            let is_last_tick = stopping
                .run_until_cancelled(tokio::time::sleep(TICK_INTERVAL))
                .await
                .is_none();
            let reason = self.suspension_reason();
            match &reason {
                Some(reason) if !was_suspended => tracing::warn!("{reason}"),
                None if was_suspended => tracing::info!("expiry resumes"),
                _ => {}
            }
            was_suspended = reason.is_some();
            let hours = self.config.get().store.file_reserved_time;
            self.monitor.lock().history.retention_hours = Some(hours);
            self.monitor.lock().history.locks_renewed_ms = self.lock_renewal_time_to_save_ms();
            let text = self.monitor.lock().history.to_text();
            if text != saved_text {
                saved_text.clone_from(&text);
                let clock = self.clone();
                // `in_thread` fails only if the runtime shuts down.
                let _ = in_thread(move || clock.file.write_or_log(|| text.into_bytes())).await;
            }
            if is_last_tick {
                return;
            }
        }
    }
}

impl FileAges for ExpiryClock {
    fn age_ms(&self, offsets: Range<i64>, modified_ms: i64) -> Option<i64> {
        let extended_retention_ms = self
            .extended_retention_hours(offsets.start)
            .unwrap_or(0)
            .saturating_mul(HOUR_MS);
        let age_ms = self.ages().ok()?.age_ms(offsets, modified_ms);
        // The cleaner knows only `fileReservedTime`. Returning no age makes it keep a file with a longer retention.
        (!(0..extended_retention_ms).contains(&age_ms)).then_some(age_ms)
    }
}

/// A correction that makes the whole log count as stored now. Otherwise a broker restored from an old backup would
/// expire its messages at once.
fn as_if_stored_now(clock: &Clock, store: &Store) -> Correction {
    let now_ms = clock.now_ms();
    Correction {
        offsets: store.log().min_offset().get().max(0)..store.log().max_offset().get(),
        // A corrected timestamp is `stored + behind_ms`, capped at `latest_ms`. So these values move every timestamp to
        // now.
        behind_ms: now_ms,
        latest_ms: now_ms,
    }
}

/// A manual test clock cannot be compared with the name servers, which always use the system clock.
fn is_system_clock(clock: &Clock) -> bool {
    clock.manual_ms().is_none()
}

/// An id that changes when the machine reboots and the monotonic clock restarts. `None` if the system provides none.
fn boot_id(clock: &Clock) -> Option<i64> {
    if !is_system_clock(clock) {
        return Some(0);
    }
    let id = read_proc("sys/kernel/random/boot_id").ok()?;
    i64::from_str_radix(id.split('-').next()?, 16).ok()
}

fn is_other_machine(address: &str, local_address: &str) -> bool {
    let [host, local_host] = [address, local_address].map(|address| {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        host.trim_matches(['[', ']'])
    });
    host != local_host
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
